"""Waits with a time limit. They replace `asyncio.wait_for`, which ruff rejects.

On Python 3.11, `wait_for` starts a task, and drops a cancellation that coincides with the result, so a stopped loop runs on.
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
        # Python 3.11.2, which Debian 12 has, reports a timeout as a cancellation in a task that is cleaning up after one.
        if timeout.expired() and task.cancelling() <= cancellations:
            raise TimeoutError from None
        raise


async def is_set_within(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait for `event` for at most `timeout_s`, and return whether it was set."""
    try:
        return event.is_set() or await with_timeout(event.wait(), timeout_s)
    except TimeoutError:
        return event.is_set()  # after a pause of the process, the event and the timeout come together
