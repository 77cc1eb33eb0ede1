"""Helpers that await something with a time limit. The project uses them instead of `asyncio.wait_for`, which its linter bans.

On Python 3.11, `wait_for` swallows a cancellation that arrives together with the result. A loop that was cancelled at that moment
would keep running.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import TypeVar

Result = TypeVar("Result")


async def with_timeout(awaitable: Awaitable[Result], timeout_s: float | None) -> Result:
    """Return the result of `awaitable`, or cancel it and raise TimeoutError after `timeout_s`. None means no limit."""
    task = asyncio.current_task()
    assert task is not None
    cancellations = task.cancelling()
    timeout = asyncio.timeout(timeout_s)
    try:
        async with timeout:
            return await awaitable
    except asyncio.CancelledError:
        # If the task had been cancelled before this call, and is cleaning up, Python 3.11.2 (as in Debian 12) reports the timeout
        # as a cancellation. It is a timeout if the time is up and no further cancellation has been requested since.
        if timeout.expired() and task.cancelling() <= cancellations:
            raise TimeoutError from None
        raise


async def is_set_within(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait for `event` for at most `timeout_s`, and return whether it was set."""
    try:
        return event.is_set() or await with_timeout(event.wait(), timeout_s)
    except TimeoutError:
        # If the process was paused, the event may have been set at the same moment as the timeout expired.
        return event.is_set()
