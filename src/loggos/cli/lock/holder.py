"""The side of `loggos lock run` that holds the lock: it renews the supervisor's deadline, and passes signals on."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Sequence
from contextlib import closing
from multiprocessing.connection import wait
from typing import Final

from loggos.cli.lock.supervisor import POLL_S, SIGNALS_PER_READ, Outcome, Renewal, Start, Supervisor, forwarded_signals
from loggos.client.errors import LockLost
from loggos.client.locking.held import SAFE_SHARE, Held
from loggos.fleet.runner.kernel import signal_pipe

_KILL_SHARE: Final = (1 - SAFE_SHARE) / 2  # of the session timeout: half the time from the loss to the earliest expiry
_KEYBOARD_SIGNALS: Final = (signal.SIGINT, signal.SIGQUIT)


def exit_on_signals() -> None:
    """Turn signals into an exit, so that a waiter closes its session and leaves the queue at once."""
    for number in forwarded_signals():
        signal.signal(number, lambda received, _: sys.exit(128 + received))


def run_and_release(supervisor: Supervisor, held: Held, command: Sequence[str], session_timeout_s: float) -> Outcome:
    """Run a command while the lock is held, and release the lock once the command's last process has ended."""
    variables = {
        "LOGGOS_LOCK_TOKEN": str(held.token),
        "LOGGOS_LOCK_SEQUENCER": held.sequencer,
        "LOGGOS_LOCK_ZNODE": held.full_path,
    }
    kill_after_s = session_timeout_s * _KILL_SHARE
    signals = signal_pipe(*forwarded_signals())
    with closing(supervisor):
        supervisor.send(Start(command, variables, held.safe_until_s(), kill_after_s))
        while supervisor.connection not in (ready := wait([supervisor.connection, signals], POLL_S)):
            received = os.read(signals, SIGNALS_PER_READ) if ready else b""
            forwarded = [number for number in received if not _is_from_keyboard(number)]
            supervisor.send(Renewal(held.safe_until_s(), forwarded))
        outcome = supervisor.outcome(kill_after_s)
    try:
        held.release()
    except LockLost as error:
        ending = "was stopped" if outcome.exit_code is None else f"exited with code {outcome.exit_code}"
        return Outcome(None, f"the command {ending}: {error}")
    if outcome.exit_code is None and not outcome.error:
        return Outcome(None, "the command was stopped, because its lock was not confirmed in time: raise --session-timeout")
    return outcome


def _is_from_keyboard(number: int) -> bool:
    """Return whether the terminal has presumably sent this signal to the whole process group, which includes the command."""
    if number not in _KEYBOARD_SIGNALS:
        return False
    try:
        with open(os.ctermid(), "rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:  # there is no controlling terminal
        return False
