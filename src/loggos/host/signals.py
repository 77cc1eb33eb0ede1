"""Signals that end a command. Cheap to import: a process needs this before anything else."""

from __future__ import annotations

import os
import signal
from types import FrameType

INIT_PID = 1  # of a container


def stop_signals() -> list[signal.Signals]:
    """What ends a command in order. SIGHUP (its terminal is gone) only if it is not ignored: nohup wants the command to go on."""
    hang_up = [] if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN else [signal.SIGHUP]
    return [signal.SIGTERM, signal.SIGINT, *hang_up]


def exit_on_stop_signals(*, is_graceful: bool) -> None:
    """Until a command has handlers of its own, these signals end it at once: it has begun nothing yet.

    `in_order`: that is how it is meant to end, so its exit code is 0. The system gives a container's first process none of the
    usual handlers: a SIGTERM that it has not asked for is dropped.
    """
    if is_graceful:
        for number in stop_signals():
            signal.signal(number, lambda *_: os._exit(0))
    elif os.getpid() == INIT_PID:
        signal.signal(signal.SIGTERM, _exit_as_killed)


def _exit_as_killed(number: int, _: FrameType | None) -> None:
    os._exit(128 + number)
