"""The signals that stop a `loggos` command. This module is cheap to import, because a process needs it before anything else."""

from __future__ import annotations

import os
import signal
import sys
from types import FrameType

INIT_PID = 1  # the first process of a container


def stop_signals() -> list[signal.Signals]:
    """Return the signals that stop a command gracefully. SIGHUP is omitted if it is ignored, as under nohup."""
    hang_up = [] if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN else [signal.SIGHUP]
    return [signal.SIGTERM, signal.SIGINT, *hang_up]


def exit_on_stop_signals(*, is_graceful: bool) -> None:
    """Install provisional signal handlers that exit the process at once, until the CLI command installs its own.

    With `is_graceful`, SIGTERM, SIGINT and SIGHUP are the command's normal way to end, so the exit code is 0. Otherwise only a
    container's first process gets a handler, because the kernel drops a SIGTERM that this process does not handle.
    """
    if is_graceful:
        for number in stop_signals():
            signal.signal(number, lambda *_: os._exit(0))
    elif os.getpid() == INIT_PID:
        signal.signal(signal.SIGTERM, _exit_as_killed)


def unwind_on_stop_signals() -> None:
    """Make SIGTERM and SIGHUP end the command by an exception, as Ctrl-C does, so that it frees its locks and drafts."""
    for number in stop_signals():
        if number != signal.SIGINT:
            signal.signal(number, lambda received, _: sys.exit(128 + received))


def _exit_as_killed(number: int, _: FrameType | None) -> None:
    os._exit(128 + number)


def describe_exit_code(code: int) -> str:
    """Describe how a process ended, such as "exit code 1" or "killed by SIGKILL". A negative code is a signal's number."""
    if code >= 0:
        return f"exit code {code}"
    try:
        return f"killed by {signal.Signals(-code).name}"
    except ValueError:  # real-time signals have no names
        return f"killed by signal {-code}"
