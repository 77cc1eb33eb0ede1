"""Lists the managed services, which are those that Loggos itself operates, and finds the one that a workload belongs to.

Each `Managed` holds the traits of one kind of workload. Other modules get the traits from here, and name no kind themselves.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from loggos.fleet.managed.interface import Managed
from loggos.fleet.managed.postgres.copy_task import COPY
from loggos.fleet.managed.postgres.drill_task import DRILL
from loggos.fleet.managed.postgres.service import POSTGRES
from loggos.fleet.managed.proxy.service import PROXY_SERVICE
from loggos.fleet.managed.redis.service import REDIS

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec

DATABASES: Final[tuple[Managed, ...]] = (POSTGRES, REDIS)
DATABASE_REPLICAS: Final = 3  # in production by default: the fewest with which a database keeps writing after the loss of one
# The services that run Loggos's own code, by the name of their single workload. The reverse proxy is the only one.
BUILT_IN: Final[dict[str, Managed]] = {PROXY_SERVICE.table: PROXY_SERVICE}
WITH_TABLES: Final = (*DATABASES, *BUILT_IN.values())  # the kinds that a user can declare with a table in a fleet file
# DRILL is the temporary task that tests a PostgreSQL backup by restoring it, and COPY is that of `loggos db copy`.
MANAGED: Final = (*WITH_TABLES, DRILL, COPY)
UNMANAGED: Final = Managed()  # the default traits, which a user's own workloads have


def managed_of(spec: WorkloadSpec) -> Managed:
    """Return the traits of a workload's kind, which are UNMANAGED for a user's own."""
    for managed in MANAGED:
        if managed.describes(spec):
            return managed
    return UNMANAGED


def built_in(name: str) -> Managed:
    """Return the traits of the built-in service with this name, or UNMANAGED."""
    return BUILT_IN.get(name, UNMANAGED)


def is_database(spec: WorkloadSpec) -> bool:
    """Return whether a workload is a managed service that keeps an application's data."""
    return managed_of(spec).is_database


def archives_of(name: str) -> list[str]:
    """Return the buckets in which a database of this name keeps its archive, one for each kind that it may be."""
    return [kind.archive(name) or kind.write_archive(name) for kind in DATABASES]


def proxy_among(specs: Iterable[WorkloadSpec]) -> WorkloadSpec | None:
    """Return the proxy's specification, if it is one of these."""
    return next(filter(PROXY_SERVICE.describes, specs), None)
