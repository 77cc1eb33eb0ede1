"""The interface through which a managed service, such as a database, judges its health from the replicated state.

A *part* is a module with a fixed name in the service's package, and is imported on first use. `StatusPart` describes `status`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast

if TYPE_CHECKING:
    from loggos.fleet.managed.interface import Managed
    from loggos.fleet.managed.views import DatabaseView
    from loggos.fleet.state.table_rows import Workload
    from loggos.fleet.state.tables import FleetTables


class Znodes(Protocol):
    """A control process's copy of the coordination tree."""

    @property
    def nodes(self) -> Mapping[bytes, Any]:
        """The znodes by path, each with its `data` and `children`."""


class Trouble(NamedTuple):
    """A problem of one of the kinds in docs/reference/problems.md. An outage of its nodes may explain one that `is_outage`."""

    kind: str
    what: str
    cause: str
    remedy: str
    is_outage: bool = False


class StatusPart(Protocol):
    """The module `status`."""

    def view(self, fleet: FleetTables, tree: Znodes, workload: Workload, wall_ms: int = 0) -> DatabaseView:
        """Return what the replicated state says about it at the time `wall_ms`. This must not block."""

    def troubles(self, view: DatabaseView) -> Iterator[Trouble]:
        """Yield its problems, apart from those that any service can have."""


def status_part(managed: Managed) -> StatusPart:
    """Return the module that judges a database."""
    return cast(StatusPart, managed.load_part("status"))
