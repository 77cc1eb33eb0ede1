"""What Kafka's clients hold of this process's memory, all together: requests that come in or have no answer yet, and answers that
they do not read.

Rules:
- A client may hold as much as is still free. So one that floods gets half of all, two get a third each, and something is always
  left for who comes next. Who has more is not read from: TCP holds back the rest.
- When somebody has waited for long, and those who hold the memory do not move, the one that holds most is disconnected.

Source: dynamic queue length thresholds for shared-memory switches, Choudhury and Hahne 1998.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Final, Protocol

from loggos.base.limits import KAFKA_GUARANTEED_BYTES, KAFKA_HELD_BYTES_MAX, KAFKA_INPUT_BYTES, KAFKA_MEMORY_WAIT_MS

logger = logging.getLogger(__name__)


class BudgetHolder(Protocol):
    """A client's connection."""

    held: int

    def resume(self) -> None:
        """There may be room again."""
        ...

    def evict(self) -> None:
        """Disconnect it."""
        ...


class MemoryBudget:
    """Of one door. `landing`: where all connections read to; what is to stay is copied from there."""

    def __init__(self, size: int = KAFKA_HELD_BYTES_MAX, wait_ms: int = KAFKA_MEMORY_WAIT_MS) -> None:
        self._size, self._wait_s = size, wait_ms / 1000
        self.read_buffer: Final = memoryview(bytearray(KAFKA_INPUT_BYTES))
        self.held = 0
        self.evictions = 0
        self._holders: dict[BudgetHolder, None] = {}
        self._waiting: dict[BudgetHolder, None] = {}
        self._is_resume_scheduled = False
        self._timer: asyncio.TimerHandle | None = None

    @property
    def free(self) -> int:
        return max(self._size - self.held, 0)

    @property
    def read_max(self) -> int:
        """So much may come from one connection at a time."""
        return min(max(self.free, KAFKA_GUARANTEED_BYTES), KAFKA_INPUT_BYTES)

    def allows(self, holder: BudgetHolder) -> bool:
        """May it hold more? A little always, so that nobody is shut out."""
        return holder.held <= max(self.free, KAFKA_GUARANTEED_BYTES)

    def count(self, holder: BudgetHolder, more: int) -> None:
        """It holds so much more, or less."""
        holder.held += more
        self.held += more
        if holder.held:
            self._holders[holder] = None
        else:
            self._holders.pop(holder, None)
        if more < 0 and self._waiting and not self._is_resume_scheduled:
            self._is_resume_scheduled = True
            asyncio.get_running_loop().call_soon(self._resume_waiters)

    def forget(self, holder: BudgetHolder) -> None:
        """The client is gone, with all that it held."""
        self._waiting.pop(holder, None)
        self.count(holder, -holder.held)

    def wait(self, holder: BudgetHolder) -> None:
        """It has more than it may: `resume` is called when something is free."""
        self._waiting[holder] = None
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._wait_s, self._evict_if_stuck, holder, self.held)

    def _resume_waiters(self) -> None:
        self._is_resume_scheduled = False
        for holder in [each for each in self._waiting if self.allows(each)]:
            del self._waiting[holder]
            holder.resume()

    def _evict_if_stuck(self, first: BudgetHolder, held: int) -> None:
        """`first` waits since then, when so much was held."""
        self._timer = None
        if first in self._waiting and self.held >= held:
            heaviest = max(self._holders, key=lambda each: each.held)
            logger.warning("Kafka's clients hold %d bytes, and one of them %d: it is disconnected", self.held, heaviest.held)
            self.evictions += 1
            heaviest.evict()
        if self._waiting:
            self.wait(next(iter(self._waiting)))
