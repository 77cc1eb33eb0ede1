"""Waits for a condition that no event announces. It is meant for rare administrative work."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

POLL_S: Final = 0.05


async def poll_until(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Wait until the condition holds, or for about `timeout_s`, and return whether it holds."""
    for _ in range(int(timeout_s / POLL_S)):
        if condition():
            return True
        await asyncio.sleep(POLL_S)
    return condition()
