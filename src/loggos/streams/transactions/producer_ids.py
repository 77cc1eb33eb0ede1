"""Ids for producers: each is given once in the whole cell, for the log hands them out in blocks."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from loggos.base.errors import NotReadyError
from loggos.base.state_machine import Command, Outcome
from loggos.streams.topics.rules import PRODUCER_ID_BLOCK, ReserveProducerIds


class ProducerIds:
    """`ask(command)`: puts it to the streams machine; None: nobody knows what became of it."""

    def __init__(self, execute: Callable[[Command], Awaitable[Outcome | None]]) -> None:
        self._execute = execute
        self._ids = iter(range(0))
        self._lock = asyncio.Lock()

    async def allocate(self) -> int:
        """One that nobody else has. NotReadyError: the log has none to give at present."""
        async with self._lock:
            taken = next(self._ids, None)
            if taken is None:
                outcome = await self._execute(ReserveProducerIds())
                if outcome is None:
                    raise NotReadyError("the cell did not say which ids for producers are free")
                self._ids = iter(range(outcome.marks[0], outcome.marks[0] + PRODUCER_ID_BLOCK))
                taken = next(self._ids)
            return taken
