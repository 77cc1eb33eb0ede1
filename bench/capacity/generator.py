"""An open-loop load generator that shares no code with `loggos plan measure`."""

from __future__ import annotations

import asyncio
import random
import sys
import time
from dataclasses import dataclass
from typing import Final

import aiohttp

AVAILABILITY: Final = 0.99
LATENCY_S: Final = 0.3
HOPELESS: Final = 300  # requests in flight, at which a run has failed and only delays the next
BISECTIONS: Final = 5  # of a range of 1 to 4, which leaves 4 %


@dataclass(slots=True)
class Tally:
    """The requests of one run, and those that failed or were late."""

    sent: int = 0
    missed: int = 0

    @property
    def holds(self) -> bool:
        """Whether the objective held."""
        return self.missed <= (1 - AVAILABILITY) * self.sent

    def __str__(self) -> str:
        return f"{100 * self.missed / self.sent:.2f} % of {self.sent:,} missed"


@dataclass(frozen=True, slots=True)
class Visitors:
    """Requests `url` with the header Host: `host`."""

    url: str
    host: str

    async def run(self, per_s: float, seconds: float, until: asyncio.Future[str] | None = None) -> Tally:
        """Send requests at random times, whatever became of earlier ones. Latency counts from the intended time."""
        tally = Tally()
        dice = random.Random()
        flying: set[asyncio.Task[None]] = set()

        async def visit(due_s: float) -> None:
            try:
                async with session.get(self.url, headers={"Host": self.host}) as response:
                    await response.read()
                tally.missed += response.status != 200 or time.monotonic() - due_s > LATENCY_S
            except (aiohttp.ClientError, TimeoutError):
                tally.missed += 1

        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0), timeout=aiohttp.ClientTimeout(30)) as session:
            due_s = time.monotonic()
            end_s = due_s + seconds
            while True:
                due_s += dice.expovariate(per_s)
                if due_s >= end_s or (until and until.done()):
                    break
                if len(flying) > HOPELESS or (until is None and tally.missed > 0.05 * per_s * seconds):
                    break
                await asyncio.sleep(due_s - time.monotonic())
                tally.sent += 1
                task = asyncio.create_task(visit(due_s))
                flying.add(task)
                task.add_done_callback(flying.discard)
            await asyncio.gather(*flying)
        return tally

    async def highest_rate(self, low: float, seconds: float) -> float:
        """Return the highest rate above `low` at which the objective holds."""
        high = 4 * low
        while (await self.run(high, seconds)).holds:  # or a fast machine's result would be the end of the range
            low, high = high, 4 * high
        for _ in range(BISECTIONS):
            rate = (low * high) ** 0.5
            tally = await self.run(rate, seconds)
            print(f"{self.host} at {rate:.1f}/s: {tally}", file=sys.stderr)
            low, high = (rate, high) if tally.holds else (low, rate)
        return float((low * high) ** 0.5)
