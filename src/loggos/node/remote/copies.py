"""A process's copies of machines, all at one index, and who is told what happened to them.

A follower is told of a command when the copy has it, and of an event when all copies have come as far. It must not know how any
of that reaches this process (client.py).
"""

from __future__ import annotations

import mmap
from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any

from loggos.base.errors import PeerError
from loggos.base.events import Event
from loggos.base.ids import Index, Stamps
from loggos.base.limits import SNAPSHOT_SLICE_BYTES
from loggos.base.machine import LAPSED, Outcome
from loggos.base.ports import Follower, HearsEvents, HearsLapses
from loggos.node.followers import each_of, joined
from loggos.node.levels import NO_LEVEL
from loggos.node.remote.codec import Item, ItemKind
from loggos.node.remote.mirror import Followed


class Chunks:
    """Of one machine's state, until they are restored. Large ones wait in pages of their own, which go back to the system one
    chunk at a time: the heap would keep their place for good, half as much again as the state."""

    def __init__(self) -> None:
        self._waiting: deque[bytes | mmap.mmap] = deque()

    def append(self, chunk: bytes) -> None:
        if len(chunk) < SNAPSHOT_SLICE_BYTES // 2:
            self._waiting.append(chunk)
            return
        pages = mmap.mmap(-1, len(chunk), mmap.MAP_PRIVATE)
        pages.write(chunk)
        self._waiting.append(pages)

    def taken(self) -> Iterator[bytes]:
        while self._waiting:
            yield self._waiting.popleft()[:]


class Copies:
    """`machines`: how each is followed, by its id."""

    def __init__(self, machines: Mapping[int, Followed]) -> None:
        self.machines = dict(machines)
        self.index = Index(0)
        self.stamps = Stamps(0, 0, NO_LEVEL)
        self.followers: dict[int, Follower] = {}
        self._heard: list[tuple[int, Index, Event]] = []  # by a copy, and not told yet: machine, index, event

    def follow(self, machine: int, follower: Follower) -> None:
        assert machine in self.machines, machine
        self.followers[machine] = joined(self.followers.get(machine), follower)

    def restoring(self, place: tuple[Index, Stamps], chunks: Mapping[int, Chunks]) -> Iterator[None]:
        """Make the state beside the present one in steps, then put all of it in its place. The chunks are used up."""
        replacements = []
        for machine, followed in self.machines.items():
            if followed.mirror is not None:
                replacements.append((yield from followed.mirror.restoring(chunks[machine].taken())))
        for replace in replacements:
            replace()
        self.index, self.stamps = place
        for follower in self.followers.values():
            follower.restored()

    def give_up_news(self) -> None:
        """The state comes anew, and what was heard is in it."""
        self._heard = []

    # --- the log -------------------------------------------------------------------------------------------------------------

    def take(self, item: Item, is_own: bool) -> Any:
        """The next that the cell did; `is_own`: this process has proposed it. Gives the outcome, if it is a command."""
        if self._heard and self._heard[0][1] != item.last:
            self._tell_heard()
        if item.kind == ItemKind.COMMAND:
            return self._apply(item)
        if item.kind == ItemKind.EVENT:
            self._hear(item)
        elif is_own:
            return self._lapse(item)
        return None

    def done(self, index: Index) -> None:
        """That was the whole batch; the log is at `index`."""
        self._tell_heard()
        self.index = index
        for follower in self.followers.values():
            follower.batch_done(index)

    def _apply(self, item: Item) -> Any:
        followed = self._followed(item)
        outcome = followed.codec.decode(item.outcome)
        if followed.mirror is not None:
            followed.mirror.apply(Index(item.last - item.operations + 1), self.stamps, item.command, outcome)
        self.index = item.last
        self._tell_heard()
        follower = self.followers.get(item.machine)
        if follower is not None:
            follower.applied(item.last, item.command, outcome)
        return outcome

    def _followed(self, item: Item) -> Followed:
        followed = self.machines.get(item.machine)
        if followed is None:
            raise PeerError(f"the cell sent what machine {item.machine} did, which this process does not follow")
        return followed

    def _hear(self, item: Item) -> None:
        mirror = self._followed(item).mirror
        if mirror is not None:
            self._heard.append((item.machine, item.last, mirror.hear(item.last, self.stamps, item.outcome)))

    def _lapse(self, item: Item) -> Outcome:
        for follower in each_of(self.followers.get(item.machine)):
            if isinstance(follower, HearsLapses):
                follower.lapsed(item.command)
        return Outcome([LAPSED], [LAPSED], "it came after its end")

    def _tell_heard(self) -> None:
        heard, self._heard = self._heard, []
        for machine, index, event in heard:
            for follower in each_of(self.followers.get(machine)):
                if isinstance(follower, HearsEvents):
                    follower.heard(index, event)
