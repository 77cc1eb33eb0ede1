"""What the runner needs from the kernel beyond `os`. Where a feature is missing, as on macOS, the runner works without it."""

from __future__ import annotations

import ctypes
import fcntl
import os
import signal
import socket
import struct
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

IS_LINUX: Final = sys.platform == "linux"
CLOCK: Final[int] = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)  # on macOS the latter counts during sleep

PR_SET_PDEATHSIG: Final = 1
PR_SET_NAME: Final = 15
PR_SET_CHILD_SUBREAPER: Final = 36
PR_SET_NO_NEW_PRIVS: Final = 38
CLONE_NEWNS: Final = 0x0002_0000
CLONE_NEWUSER: Final = 0x1000_0000
CLONE_NEWPID: Final = 0x2000_0000
_F_SETSIG: Final = 10
_TIMER_ABSTIME: Final = 1

libc: Final = ctypes.CDLL(None, use_errno=True)
_timers: Final = ctypes.CDLL("librt.so.1", use_errno=True) if IS_LINUX and not hasattr(libc, "timer_create") else libc


def now_ms() -> int:
    """Return the time on the clock of deadlines."""
    return time.clock_gettime_ns(CLOCK) // 1_000_000


def checked(result: int, action: str) -> int:
    """Return the result of a C function, or raise its error as an OSError that names the `action`."""
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"cannot {action}: {os.strerror(code)}")
    return result


def prctl(option: int, value: int | bytes, detail: int = 0) -> None:
    """Set an attribute of this process, on Linux."""
    if IS_LINUX:
        zero = ctypes.c_ulong(0)
        argument = value if isinstance(value, bytes) else ctypes.c_ulong(value)
        checked(libc.prctl(option, argument, ctypes.c_ulong(detail), zero, zero), f"set process attribute {option}")


def mount(source: Path | str, target: Path | str, kind: str, flags: int, options: str = "") -> None:
    """Call mount(2), on Linux."""
    result = libc.mount(os.fsencode(source), os.fsencode(target), kind.encode(), ctypes.c_ulong(flags), os.fsencode(options))
    checked(result, f"mount {target} for a task")


def peer_of(connection: socket.socket) -> tuple[int, int]:
    """Return the pid and the user at the other end of a Unix socket, on Linux."""
    pid, uid, _ = struct.unpack("iII", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    return pid, uid


def signal_pipe(*numbers: signal.Signals) -> int:
    """Return a descriptor from which each of these signals can be read as one byte."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    for number in numbers:
        signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    return reader


def fork_with_signals_blocked() -> int:
    """Fork. The child's signals wait until it unblocks them, so that none is taken by a handler that it has inherited."""
    previous = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    pid = -1
    try:
        pid = os.fork()
    finally:
        if pid != 0:
            signal.pthread_sigmask(signal.SIG_SETMASK, previous)
    return pid


def close_descriptors(keep: list[int]) -> None:
    """Close all descriptors but the standard streams and `keep`."""
    for name in os.listdir("/proc/self/fd" if IS_LINUX else "/dev/fd"):
        if int(name) > 2 and int(name) not in keep:
            with suppress(OSError):  # the listing's own descriptor is already closed
                os.close(int(name))


class _SignalEvent(ctypes.Structure):
    _fields_ = (("value", ctypes.c_void_p), ("number", ctypes.c_int), ("notify", ctypes.c_int), ("rest", ctypes.c_byte * 56))


class KillTimer:
    """A timer by which the kernel kills this process, even if it is stopped or hangs (F6)."""

    def __init__(self) -> None:
        self._id = ctypes.c_void_p()
        if IS_LINUX:
            event = _SignalEvent(number=signal.SIGKILL)
            checked(_timers.timer_create(CLOCK, ctypes.byref(event), ctypes.byref(self._id)), "create a timer")

    def set(self, deadline_ms: int) -> None:
        """Move the deadline, which is a time of `now_ms`. 0 disarms the timer."""
        if IS_LINUX:
            seconds, milliseconds = divmod(deadline_ms, 1000)
            setting = (ctypes.c_long * 4)(0, 0, seconds, milliseconds * 1_000_000)
            checked(_timers.timer_settime(self._id, _TIMER_ABSTIME, setting, None), "set a timer")


class DeadMansSwitch:
    """A pipe whose closing makes the kernel kill a process group, so that the group dies with this process (F6).

    Closing one end of a pipe signals the owner of the other. Both ends are armed, because an exit closes them in either order.
    The kernel refers to the group itself and not to its number, so a reused number is never signalled.
    """

    def __init__(self) -> None:
        self._ends = os.pipe()

    def arm(self) -> None:
        """Aim the switch at the caller's process group. The caller is a child that is about to exec, which drops its copy."""
        if IS_LINUX:
            for end in self._ends:
                fcntl.fcntl(end, fcntl.F_SETOWN, -os.getpgrp())
                fcntl.fcntl(end, _F_SETSIG, signal.SIGKILL)
                fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)

    def release(self) -> None:
        """Kill the group."""
        for end in self._ends:
            os.close(end)
