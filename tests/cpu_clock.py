"""Measures the CPU time of this process and of all that it starts, with a counter of Linux's perf_event_open(2).

`os.times` counts only the children that were waited for. Most servers of the tests are not: they are daemons, or forks of a fork
server, or their parent is killed first.
"""

from __future__ import annotations

import ctypes
import os
import platform
import struct
import sys

SYSTEM_CALLS = {"x86_64": 298, "aarch64": 241}  # the C library has no function for it
TYPE_SOFTWARE, TASK_CLOCK = 1, 1
INHERIT = 1 << 1
EXCLUDE_KERNEL = 1 << 5  # required of a user other than root; this clock counts the time in the kernel all the same
ATTRIBUTE_BYTES = 64  # the first version of struct perf_event_attr
THIS_THREAD, ANY_CPU, NO_GROUP, CLOSE_ON_EXEC = 0, -1, -1, 8


class CpuClock:
    """Counts for the calling thread, and for every thread and process that descends from it later. Raises OSError."""

    def __init__(self) -> None:
        if sys.platform != "linux" or platform.machine() not in SYSTEM_CALLS:
            raise OSError("only Linux on x86-64 and ARM64 is supported")
        fields = struct.pack("IIQ24xQ", TYPE_SOFTWARE, ATTRIBUTE_BYTES, TASK_CLOCK, INHERIT | EXCLUDE_KERNEL)
        attribute = ctypes.create_string_buffer(fields, ATTRIBUTE_BYTES)
        system_call = ctypes.CDLL(None, use_errno=True).syscall
        self._counter = system_call(SYSTEM_CALLS[platform.machine()], attribute, THIS_THREAD, ANY_CPU, NO_GROUP, CLOSE_ON_EXEC)
        if self._counter < 0:
            raise OSError(f"perf_event_open failed: {os.strerror(ctypes.get_errno())}")

    def seconds(self) -> float:
        """The CPU time so far, of running and of ended processes."""
        return int.from_bytes(os.read(self._counter, 8), sys.byteorder) / 1e9

    def close(self) -> None:
        os.close(self._counter)
