"""The interface through which `loggos fleet export` translates a managed service into Kubernetes manifests."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, Protocol

from loggos.fleet.export import postgres, proxy, redis
from loggos.fleet.managed.postgres.service import POSTGRES
from loggos.fleet.managed.proxy.service import PROXY_SERVICE
from loggos.fleet.managed.redis.service import REDIS

if TYPE_CHECKING:
    from loggos.fleet.export.dialect import Manifest
    from loggos.fleet.managed.interface import Managed
    from loggos.fleet.specs.workloads import WorkloadSpec


class DifferencesPart(Protocol):
    """What the module of every managed service provides."""

    def differences(self, spec: WorkloadSpec) -> Iterator[tuple[str, str]]:
        """Yield what behaves differently on Kubernetes, as pairs of the configuration key that causes it and an explanation."""


class ExportPart(DifferencesPart, Protocol):
    """The module of a database."""

    def manifests(self, spec: WorkloadSpec) -> list[Manifest]:
        """Return the Kubernetes objects that run the database."""

    def address(self, spec: WorkloadSpec) -> tuple[str, int]:
        """Return the host and the port at which pods reach its primary."""

    def login_references(self, prefix: str, spec: WorkloadSpec, *, is_only: bool) -> list[Manifest]:
        """Return the `env` entries with which a client's pod logs in to the database, apart from the address.

        `prefix` begins the variables' names. `is_only` is true if the client uses no other database of this kind.
        """

    def pooled_variables(self, prefix: str, spec: WorkloadSpec, client: WorkloadSpec, *, is_only: bool) -> dict[str, str]:
        """Return a client's variables with the pooled address, if this kind of database has one."""

    def client_differences(self, prefix: str, client: WorkloadSpec) -> Iterator[tuple[str, str]]:
        """Like `differences`, for a workload that uses the database. `prefix` begins the names of its variables for it."""


_EXPORTS: Final[dict[Managed, ExportPart]] = {POSTGRES: postgres, REDIS: redis}
_DIFFERENCES: Final[dict[Managed, DifferencesPart]] = {**_EXPORTS, PROXY_SERVICE: proxy}


def differences_part(managed: Managed) -> DifferencesPart:
    """Return the module that lists what an export changes about a service."""
    return _DIFFERENCES[managed]


def export_part(managed: Managed) -> ExportPart:
    """Return the module that translates a database for Kubernetes."""
    return _EXPORTS[managed]
