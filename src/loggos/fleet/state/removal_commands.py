"""The row and the commands of a destruction, which removes all that a cluster stores about an application.

1. `DestroyApplication` removes the application, and the controller ends its tasks and drops its rows.
2. Each node deletes its logs and caches, and reports that.
3. Once the live nodes have reported, the scheduling agent deletes the volumes and what the other services store.

The row is dropped with the last report. After step 3 the name can be used again, even if a node is still down.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from loggos.base.state_machine import Command
from loggos.base.table import Record
from loggos.fleet.managed.names import SEED_PREFIX
from loggos.fleet.state.applications import RevertApplication, prefix_of
from loggos.protocols.routes import split_route

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.fleet.state.tables import FleetTables

SHARED: Final = 0  # in place of a node: step 3


class Destruction(Record, frozen=True):
    """An application that is being destroyed."""

    name: str
    term: int  # the index at which that began
    pending: tuple[int, ...]  # SHARED and the nodes, until each is done
    hosts: tuple[str, ...] = ()  # of its routes
    user: str = ""
    failure: str = ""  # of the last step that was reported
    began_ms: int = 0  # in cluster time


class DestroyApplication(Command, frozen=True, tag=150):
    """Begins a destruction, also of what a removed application has left. Unless `term` is None, it must be the application's."""

    name: str
    user: str = ""
    term: int | None = None


class ReportDestruction(Command, frozen=True, tag=151):
    """An agent has checked that the part of `node` is gone, or says why it is not."""

    name: str
    term: int
    node: int
    failure: str = ""


class RevertKeepingSecrets(RevertApplication, frozen=True, tag=152):
    """The revert of a user who may remove no secret. As after a failed release, only the replicas get the earlier values."""


def seeded_databases(tables: FleetTables, application: str) -> list[str]:
    """Return the databases that an application has or had. The seed of their passwords stays when they are removed."""
    start = SEED_PREFIX + prefix_of(application)
    return sorted({each.name.removeprefix(SEED_PREFIX) for each in tables.secrets if each.name.startswith(start)})


def has_data(tables: FleetTables, application: str) -> bool:
    """Return whether there are volumes, or may be a database's archive, under an application's name."""
    return tables.has_volumes(prefix_of(application)) or bool(seeded_databases(tables, application))


def hosts_of(specs: Iterable[WorkloadSpec]) -> set[str]:
    """Return the hosts at which the proxy serves some workloads and their buckets."""
    return {split_route(route).host for spec in specs for route in spec.proxied} - {""}
