"""Makes an instance's Sentinel wait longer for a primary while Redis is starved of CPU (docs/reference/timeouts.md).

Only the primary's launcher can measure that, so it reports it to the others. Waiting longer extends no lease.
It measures only while it is not settled (pace.py), which begins with the first late answer from Redis.
"""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress
from math import inf
from time import monotonic
from typing import Final

from loggos.databases.redis.configuration import GROUP
from loggos.databases.redis.connection import FAILURES
from loggos.databases.redis.election import BUSY_DOWN_AFTER_S, DOWN_AFTER_S, LEASE_S, down_after_s
from loggos.databases.redis.replica import Replica
from loggos.lib.starvation import StarvationMeter

ROUND_S: Final = 1.0  # shorter than WATCH_S, so that the clock is measured throughout
STARVED_SHARE: Final = 0.4  # of a round, from which Redis counts as starved; one of the round's two measurements can reach it
# For which it counts as starved afterwards, since each change makes Sentinel write its file. It is below BUSY_DOWN_AFTER_S.
HOLD_S: Final = 10.0


async def keep_clock(replica: Replica) -> None:
    """Keep the clock of the instance's Redis informed of how long that waits for a CPU, until cancelled."""
    meter = StarvationMeter()

    async def read() -> float:
        process = replica.server.process
        return meter.read([process.pid] if process else [])

    await replica.clock.follow(read)


async def keep_reporting(replica: Replica) -> None:
    """Report whether Redis is starved, until cancelled."""
    clock = replica.clock
    starved_until_s = -inf
    while True:
        while replica.pace.is_settled and not replica.report.is_starved:
            await replica.pace.next_round()
        clock.watch()
        began_s = monotonic()
        starved_before_s = clock.starved_s
        await asyncio.sleep(ROUND_S)
        if clock.starved_s - starved_before_s >= STARVED_SHARE * (monotonic() - began_s):
            starved_until_s = monotonic() + HOLD_S
        replica.report.is_starved = monotonic() < starved_until_s


async def keep_sentinel_patient(replica: Replica) -> None:
    """Derive from the reports how long Sentinel should wait, and configure it whenever that changes, until cancelled."""
    process = None
    applied_s: int | None = DOWN_AFTER_S
    last_starved_s = -inf
    while True:
        await replica.pace.next_round()
        primary = replica.primary
        if replica.report.is_starved or (primary is not None and primary.is_starved):
            last_starved_s = monotonic()
        wanted_s = down_after_s(primary, calm_s=monotonic() - last_starved_s)
        replica.down_after_s = wanted_s
        # A starved launcher has longer to answer, which saves it a handshake.
        replica.peers.timeout_s = BUSY_DOWN_AFTER_S if wanted_s > DOWN_AFTER_S else LEASE_S
        if replica.sentinel.process is not process:
            process = replica.sentinel.process
            applied_s = DOWN_AFTER_S  # as in its configuration
        if process is None or wanted_s == applied_s:
            continue
        applied_s = None  # unknown, if the call fails
        with suppress(*FAILURES), closing(replica.connect_sentinel()) as sentinel:
            await sentinel.call("SENTINEL", "SET", GROUP, "down-after-milliseconds", wanted_s * 1_000)
            applied_s = wanted_s
