"""Identifies the owner of a lock: a thread, an asyncio task, or a job in a thread pool.

In a thread pool the owner is the job, not the worker. A web framework may enter a request's `with` block in one worker and leave
it in another, while the first worker already serves another request. A lock can outlive its owner. Any caller may release a lock
that was acquired by a pool job, or by a thread or task that has ended.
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
    """Return what identifies the caller as a lock owner: the current thread or, in a thread pool, the current job.

    A pool's thread runs unrelated jobs, so it cannot be the owner. A job is represented by its outermost stack frame.
    """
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
    """Return whether any thread or task may release a lock that `caller` acquired.

    That is so if `caller` is a thread or task that has ended, or a job in a thread pool.
    """
    if isinstance(caller, threading.Thread):
        return not caller.is_alive()
    if isinstance(caller, asyncio.Future):
        return caller.done()
    return True
