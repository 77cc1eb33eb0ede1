"""The interface through which `loggos fleet export` translates a managed service, such as a database, for Kubernetes.

A *part* is a module with a fixed name in the service's package, and is imported on first use. The protocols describe `export`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Protocol, cast

if TYPE_CHECKING:
    from loggos.fleet.export.dialect import Manifest
    from loggos.fleet.managed.interface import Managed
    from loggos.fleet.specs.workloads import WorkloadSpec


class DifferencesPart(Protocol):
    """The module `export`."""

    def differences(self, spec: WorkloadSpec) -> Iterator[tuple[str, str]]:
        """Yield what behaves differently on Kubernetes, each with the key that causes it."""


class ExportPart(DifferencesPart, Protocol):
    """The module `export` of a database."""

    def manifests(self, spec: WorkloadSpec) -> list[Manifest]:
        """Return its objects on Kubernetes."""

    def address(self, spec: WorkloadSpec) -> tuple[str, int]:
        """Return the host and the port at which pods reach its primary."""

    def login_references(self, prefix: str, spec: WorkloadSpec, *, is_only: bool) -> list[Manifest]:
        """Return a client's variables, apart from the address. `is_only` is true if it uses no other of this kind."""

    def client_differences(self, prefix: str, client: WorkloadSpec) -> Iterator[tuple[str, str]]:
        """Yield the differences of a workload that uses it."""


def differences_part(managed: Managed) -> DifferencesPart:
    """Return the module that lists what an export changes about a service."""
    return cast(DifferencesPart, managed.load_part("export"))


def export_part(managed: Managed) -> ExportPart:
    """Return the module that translates a database for Kubernetes."""
    return cast(ExportPart, managed.load_part("export"))
