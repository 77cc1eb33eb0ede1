"""The interface through which a managed service, such as a database, reads its own table in a fleet file.

A *part* is a module with a fixed name in the service's package, and is imported on first use. The protocol describes `table`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Protocol, cast

if TYPE_CHECKING:
    from loggos.fleet.fleet_file.key import Key
    from loggos.fleet.fleet_file.section import Section
    from loggos.fleet.managed.interface import Managed
    from loggos.fleet.specs.workloads import WorkloadSpec


class TablePart(Protocol):
    """The module `table`."""

    @property
    def KEYS(self) -> Mapping[str, Key]:
        """All keys of its table."""

    def expand(self, name: str, section: Section) -> WorkloadSpec:
        """Return the specification of the table with this full name. Raises InputError."""


def table_part(managed: Managed) -> TablePart:
    """Return the module that expands and validates a service's table."""
    return cast(TablePart, managed.load_part("table"))
