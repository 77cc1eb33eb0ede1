"""Decides which of several clusters with a common past may use their backups and DNS records (docs/decisions/backups.md).

A restore makes a *copy* of an *original*, which may still run. Each cluster has a `Line`, which records the restores that led to
it. A copy ranks below its original, and *yields* once the original shows life. A *take-over* is the owner's decision that one
cluster ranks above all the others.

A cluster keeps its `Origin` as a setting, a row of its replicated state. A cluster without that row is an original.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace

ORIGIN: Final = "origin"  # the kind and the name of the setting
TAKE_OVER_COMMAND: Final = "loggos backup take-over"
_RESTORES_MAX: Final = 12  # so that a line fits into a file's name


class Line(msgspec.Struct, frozen=True, omit_defaults=True):
    """The Unix times in ms of the last take-over in a cluster's past, and of each restore since."""

    taken_over_ms: int = 0
    restores_ms: tuple[int, ...] = ()

    @property
    def rank(self) -> tuple[int, tuple[int, ...]]:
        """Sorts the highest line first: the latest take-over, an original before its copies, and earlier copies before later."""
        return -self.taken_over_ms, self.restores_ms

    @property
    def original(self) -> Line:
        """The line before the last restore."""
        return replace(self, restores_ms=self.restores_ms[:-1])

    def restored(self, now_ms: int) -> Line:
        """Return the line of a copy that is made at this time. It ranks below this one, even if a clock was wrong."""
        restored_ms = max(now_ms, self.taken_over_ms + 1, *(each + 1 for each in self.restores_ms))
        return replace(self, restores_ms=(*self.restores_ms[: _RESTORES_MAX - 1], restored_ms))

    def parted_ms(self, higher: Line) -> int:
        """Return the time of the restore that has separated this line from a higher one with the same take-over."""
        shared = 0
        while shared < len(higher.restores_ms) and higher.restores_ms[shared] == self.restores_ms[shared]:
            shared += 1
        return self.restores_ms[shared]


class Original(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a copy knows of the clusters that it was restored from, to recognise their signs of life."""

    cluster_ids: tuple[int, ...] = ()
    nodes: tuple[str, ...] = ()  # "host:port" for ZooKeeper clients
    addresses: tuple[str, ...] = ()  # the IP addresses at which visitors reach it
    proxy_port: int = 0  # for plain HTTP at those addresses
    location: str = ""  # of the store from which the copy was restored
    tail_files: int = 0  # how many files those clusters had shipped to that store by the time of the restore


class Origin(msgspec.Struct, frozen=True, omit_defaults=True):
    """A cluster's line, its original, and whether it has yielded."""

    line: Line = Line()
    original: Original = Original()
    yielded: str = ""  # the evidence that a higher cluster lives, or ""
    yielded_ms: int = 0

    @property
    def is_copy(self) -> bool:
        """Whether the cluster was restored, and has not taken over."""
        return bool(self.line.restores_ms)

    def yielding(self, evidence: str, now_ms: int) -> Origin:
        """Return the origin of this cluster once it has yielded. `now_ms` is no earlier than the take-over that it yields to."""
        return replace(self, yielded=evidence, yielded_ms=now_ms)

    def taking_over(self, now_ms: int) -> Origin:
        """Return the origin after a take-over, which is later than any that this cluster knows of, whatever the clock says."""
        known_ms = max(self.line.taken_over_ms, self.yielded_ms, *self.line.restores_ms)
        return Origin(Line(max(now_ms, known_ms + 1)))


class _Row(Protocol):
    @property
    def kind(self) -> str: ...

    @property
    def value(self) -> bytes: ...


def origin_in(rows: Iterable[_Row]) -> Origin:
    """Return the origin among a cluster's settings. A row that an administrator has garbled counts as absent."""
    for row in rows:
        if row.kind == ORIGIN:
            with suppress(msgspec.MsgspecError):
                return msgspec.json.decode(row.value, type=Origin)
    return Origin()
