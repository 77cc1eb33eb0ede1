"""Who calls, and what that means for what it holds.

Rules: a thread or task owns what it acquired. The workers of a thread pool do anybody's jobs, so there the job counts, not the
thread: a web framework enters the `with` block of a request in one worker and leaves it in another, which has done another
request's job meanwhile. What a job acquired may outlive it, as what a thread or task did that has ended: then it is anybody's.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Hashable
from types import FrameType

Caller = threading.Thread | FrameType
_THREAD_POOL_MODULES = ("concurrent.futures.thread", "anyio._backends._asyncio", "trio._core._thread_cache")


def current_caller() -> Caller:
    """The thread; in a worker of a pool the job, known by its outermost frame."""
    thread = threading.current_thread()
    if thread is threading.main_thread():
        return thread
    job = sys._getframe()
    while job.f_back is not None:
        if job.f_back.f_globals.get("__name__") in _THREAD_POOL_MODULES:
            return job
        job = job.f_back
    return thread


def is_unowned(caller: Hashable) -> bool:
    """May others release what this caller acquired?"""
    if isinstance(caller, threading.Thread):
        return not caller.is_alive()
    if isinstance(caller, asyncio.Future):
        return caller.done()
    return True
