"""Waits for a condition that no event announces, or for a periodic time. It is meant for rare administrative work."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

POLL_S: Final = 0.05


def seconds_until_multiple(wall_ms: int, period_s: int) -> float:
    """Return the time until the wall clock is next a multiple of the period. A restart does not reset such a timer."""
    return period_s - wall_ms / 1000 % period_s


async def poll_until(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Wait until the condition holds, or for about `timeout_s`, and return whether it holds."""
    for _ in range(int(timeout_s / POLL_S)):
        if condition():
            return True
        await asyncio.sleep(POLL_S)
    return condition()
