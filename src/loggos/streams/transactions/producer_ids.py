"""Allocates producer ids. Each broker reserves a block of ids through the metadata log, so no id is issued twice."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from loggos.base.errors import NotReadyError
from loggos.base.state_machine import Command, Outcome
from loggos.streams.topics.commands import PRODUCER_ID_BLOCK, ReserveProducerIds


class ProducerIds:
    """One broker's supply of producer ids, which it reserves in blocks.

    `execute(command)` proposes a command to the metadata log, and returns its outcome, or None if that is unknown.
    """

    def __init__(self, execute: Callable[[Command], Awaitable[Outcome | None]]) -> None:
        self._execute = execute
        self._ids = iter(range(0))
        self._lock = asyncio.Lock()

    async def allocate(self) -> int:
        """Return an unused producer id.

        Raises NotReadyError if the broker has none left and cannot reserve more at the moment.
        """
        async with self._lock:
            taken = next(self._ids, None)
            if taken is None:
                outcome = await self._execute(ReserveProducerIds())
                if outcome is None:
                    raise NotReadyError("cannot reserve producer ids: the cluster did not respond")
                self._ids = iter(range(outcome.marks[0], outcome.marks[0] + PRODUCER_ID_BLOCK))
                taken = next(self._ids)
            return taken
