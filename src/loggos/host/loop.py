"""The event loop of a real node, and the settings of interpreter and processor that keep its turns short (rules 20 and 21).

`run` uses uvloop where it is installed and asyncio's own loop elsewhere. A full collection costs about 124 ms per 500,000
znodes, and while many are made it would come again and again. So a node calls `disable_full_gc` before it has a state: from then
on none happens by itself. `freeze_gc` takes what has been restored out of the collector's sight.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Callable, Coroutine
from typing import Any, Final, TypeVar

from loggos.host.time_slices import request_short_time_slices

try:
    import uvloop
except ImportError:  # not on every platform
    uvloop = None  # type: ignore[assignment,unused-ignore]

Result = TypeVar("Result")
SWITCH_INTERVAL_S: Final = 0.0005  # how soon a thread gets the interpreter back after its system call
_YOUNG_THRESHOLD: Final = 50_000  # allocations between young collections
_MIDDLE_THRESHOLD: Final = 4  # young collections between middle ones, which look at what outlived those: 50 ms at the most
_FULL_THRESHOLD: Final = 1_000_000  # middle collections between full ones: in effect never
_BRIEF_THRESHOLDS: Final = (5_000, 2, 200)


def new_loop(prefer_uvloop: bool = True) -> asyncio.AbstractEventLoop:
    """A fresh event loop: uvloop's if it is wanted and importable."""
    if prefer_uvloop and uvloop is not None:
        return uvloop.new_event_loop()
    return asyncio.new_event_loop()


def run(main: Callable[[], Coroutine[Any, Any, Result]], prefer_uvloop: bool = True) -> Result:
    """Run `main()` to its end on a fresh loop."""
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    request_short_time_slices()
    with asyncio.Runner(loop_factory=lambda: new_loop(prefer_uvloop)) as runner:
        return runner.run(main())


def disable_full_gc() -> None:
    """Call before the state is restored: no full collections by themselves, and few others."""
    gc.collect()
    gc.set_threshold(_YOUNG_THRESHOLD, _MIDDLE_THRESHOLD, _FULL_THRESHOLD)


def shorten_gc_pauses() -> None:
    """For a process whose state comes and goes, in cycles too, so that it cannot do without full collections: they are rare, and
    do not look at what is imported by now. Else each stops a broker for 30 to 130 ms, every few seconds under load."""
    gc.freeze()
    gc.set_threshold(*_BRIEF_THRESHOLDS)


def tune_malloc() -> None:
    """For a process that moves bulk data. glibc gives a freed megabyte back to the system at once, which has to find and clear
    its pages again for the next packet: a fifth of what a replica costs. Source: mallopt(3)."""
    import ctypes

    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        trim_threshold, mmap_threshold = -1, -3
        mallopt(trim_threshold, 16 << 20)
        mallopt(mmap_threshold, 8 << 20)


def freeze_gc() -> None:
    """Call after restore: no collection looks at what is there now."""
    gc.freeze()
