"""How long this thread, and those that it starts, keep a processor before others get it.

A node works for some 50 µs at a time, then waits for a disk or for a peer. While others compute, Linux lets it wait for the end
of their slices, up to 4 ms. Who asks for a short slice of its own gets the processor at once; its share does not grow. On two
busy cores a synced write of 4 KiB took 0.3 ms so, and 4.0 ms otherwise.
"""

from __future__ import annotations

import ctypes
import os
import platform
import struct
import sys
from contextlib import suppress
from typing import Final

SLICE_NS: Final = 100_000  # the shortest that Linux gives
_SET: Final = {"x86_64": 314, "aarch64": 274, "riscv64": 274}  # sched_setattr: Python has no function for it
_ATTRIBUTES: Final = struct.Struct("=IIQiIQQQII")  # size, policy, flags, nice, priority, slice; the rest is for other policies


def request_short_time_slices() -> None:
    """Linux 6.12 and newer do it; older ones take the call and change nothing, and elsewhere there is none."""
    call = _SET.get(platform.machine())
    if sys.platform.startswith("linux") and call is not None and os.sched_getscheduler(0) == os.SCHED_OTHER:
        nice = os.getpriority(os.PRIO_PROCESS, 0)
        wanted = _ATTRIBUTES.pack(_ATTRIBUTES.size, os.SCHED_OTHER, 0, nice, 0, SLICE_NS, 0, 0, 0, 0)
        with suppress(OSError, AttributeError):  # a library without this function
            ctypes.CDLL(None).syscall(call, 0, wanted, 0)
