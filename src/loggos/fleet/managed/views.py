"""What a node's page /databases tells. The fields are keys of the JSON of `loggos db ls` and `loggos db show`."""

from __future__ import annotations

from typing import Final

import msgspec

from loggos.fleet.postgres.archive_status import ArchiveStatus

PAGE: Final = "/databases"
PRIMARY: Final = "primary"
SYNC_STANDBY: Final = "sync standby"
STANDBY: Final = "standby"
STREAMING: Final = "streaming"


class InstanceView(msgspec.Struct, frozen=True):
    """One replica of a database. `state` is Patroni's, or the fleet's while Patroni reports none. Then `role` is ""."""

    replica: int
    node: int
    state: str
    role: str = ""
    timeline: int = 0
    lag_bytes: int | None = None  # the primary's WAL that a standby has not replayed


class DatabaseView(msgspec.Struct, frozen=True):
    """A database. `state` is "ready", "degraded", "read-only", "down", "starting" or "stopped"."""

    name: str
    state: str
    instances: tuple[InstanceView, ...]
    archive: ArchiveStatus
    used_by: tuple[str, ...] = ()
    waiting: tuple[str, ...] = ()  # a sentence for each replica that waits for its volume
    failover_obstacle: str = ""  # why no running standby is promoted, and what to do
    warnings: tuple[str, ...] = ()  # a sentence for each extension or library that it runs without

    @property
    def primary(self) -> InstanceView | None:
        """The instance that holds Patroni's leader lock, and runs."""
        return next((each for each in self.instances if each.role == PRIMARY), None)

    @property
    def is_writable(self) -> bool:
        """Whether it can commit."""
        return self.state in ("ready", "degraded")

    @property
    def working(self) -> int:
        """How many instances are the primary, or stream from it."""
        return sum(each.role == PRIMARY or each.state == STREAMING for each in self.instances)

    @property
    def lag_bytes(self) -> int | None:
        """The largest lag that is known."""
        return max((each.lag_bytes for each in self.instances if each.lag_bytes is not None), default=None)


class DatabaseList(msgspec.Struct, frozen=True):
    """The databases that a user may view. Without a quorum, the list is not current."""

    databases: tuple[DatabaseView, ...]
    is_current: bool
