"""The replicated state of lock-delay: the settings, the delays that are running, and the latest losses of locks.

The table is empty below feature level 5, and an empty table adds nothing to a snapshot or a digest. The losses are in
snapshots but not in digests: no command's result depends on them, so a node that lacks some has no reason to stop.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Final

import msgspec

from loggos.coordination.paths import lineage
from loggos.protocols.lock_delay import LockLoss

LOCK_DELAY_LEVEL: Final = 5
# Every node keeps the losses in memory, and they outlive the znodes of their locks.
LOCKS_WITH_LOSSES_MAX: Final = 1_000
LOSSES_PER_LOCK_MAX: Final = 5


class _Delay(msgspec.Struct, array_like=True, tag=1):
    prefix: bytes
    delay_ms: int


class _Placeholder(msgspec.Struct, array_like=True, tag=2):
    path: bytes
    loss: LockLoss


class _Losses(msgspec.Struct, array_like=True, tag=3):
    lock: bytes
    losses: tuple[LockLoss, ...]


_DECODER: Final = msgspec.msgpack.Decoder(_Delay | _Placeholder | _Losses)


class LockTable:
    """What the state machine knows of locks besides their znodes."""

    def __init__(self) -> None:
        self.delays_ms: dict[bytes, int] = {}  # by prefix
        self.placeholders: dict[bytes, LockLoss] = {}  # by the placeholder's path
        self.losses: dict[bytes, tuple[LockLoss, ...]] = {}  # by lock, in the order of eviction, which snapshots keep
        self.uncommitted: list[tuple[bytes, LockLoss]] = []  # the losses of the multi that is being applied
        self.placeholders_added = 0  # not replicated: it lets this node's timer notice a change

    def prefix_of(self, lock: bytes) -> bytes | None:
        """Return the longest prefix of whole path components that has a setting, or None."""
        return next((path for path in lineage(lock) if path in self.delays_ms), None)

    def delay_ms_of(self, lock: bytes) -> int:
        """Return the lock-delay of the lock at this path, or 0."""
        prefix = self.prefix_of(lock)
        return 0 if prefix is None else self.delays_ms[prefix]

    def record(self, lock: bytes, loss: LockLoss) -> None:
        """Record a loss as the lock's latest, in place of any record of the same token. The oldest records are dropped."""
        earlier = [each for each in self.losses.pop(lock, ()) if each.token != loss.token]
        self.losses[lock] = (loss, *earlier)[:LOSSES_PER_LOCK_MAX]
        if len(self.losses) > LOCKS_WITH_LOSSES_MAX:
            del self.losses[next(iter(self.losses))]

    def commit(self) -> None:
        """Record the losses of a multi that has succeeded."""
        for lock, loss in self.uncommitted:
            self.record(lock, loss)
        self.uncommitted.clear()

    def encode(self, *, with_losses: bool = True) -> Iterator[bytes]:
        """Return the records of the table as it is at this call. They are encoded on demand, and the table may change."""
        rows = chain(
            (_Delay(*item) for item in self.delays_ms.copy().items()),
            (_Placeholder(*item) for item in self.placeholders.copy().items()),
            (_Losses(*item) for item in self.losses.copy().items()) if with_losses else (),
        )
        return map(msgspec.msgpack.encode, rows)

    def restore(self, record: bytes) -> None:
        """Add one record that `encode` returned. Raises msgspec.DecodeError if it is malformed."""
        match _DECODER.decode(record):
            case _Delay(prefix, delay_ms):
                self.delays_ms[prefix] = delay_ms
            case _Placeholder(path, loss):
                self.placeholders[path] = loss
            case _Losses(lock, losses):
                self.losses[lock] = losses
