"""A worker process of the local engine: tasks in and results out over a socket. It ends with its coordinator, however that does.

Its *pulse* is memory that both share, so it can be read when the worker hangs or is dead: a count of progress u64, and of a
careful attempt what is to blame (size u32, msgpack). Its stack goes to a file when it crashes, and at SIGUSR1.
"""

from __future__ import annotations

import faulthandler
import gc
import itertools
import mmap
import os
import selectors
import shutil
import signal
import struct
import sys
import threading
from multiprocessing.connection import Connection
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.jobs.limits import POLL_INTERVAL_S
from loggos.jobs.records import AttemptFailure

if TYPE_CHECKING:  # the coordinator imports this module before it has time for that one
    from loggos.jobs.attempt import Attempt

HEARTBEAT_BYTES: Final = 64 << 10
HEARTBEAT: Final = struct.Struct("QI")
_COLLECTED_AFTER: Final = 200_000  # objects: more than a block or a window makes, none of which is in a cycle


def _watch(lifeline: int, scratch: str, running: list[Attempt]) -> None:
    """Sees a slow mapper go from record to record, which that need not tell."""
    last = 0
    with selectors.PollSelector() as parent:
        parent.register(lifeline, selectors.EVENT_READ)
        while not parent.select(POLL_INTERVAL_S):
            for attempt in running[:]:
                if not attempt.task.is_careful and (current := attempt.current) and last != (last := current()[0]):
                    attempt.heartbeat(None)
    shutil.rmtree(scratch, ignore_errors=True)
    os.killpg(0, signal.SIGKILL)  # its own group, with the commands that it runs


def main(socket: int, lifeline: int, heartbeat_file: int, stack_file: int, scratch: str) -> None:
    gc.set_threshold(_COLLECTED_AFTER)
    from loggos.jobs.attempt import Attempt
    from loggos.jobs.shipping import enter_job_environment

    for descriptor in (socket, lifeline):
        os.set_inheritable(descriptor, False)
    running: list[Attempt] = []
    threading.Thread(target=_watch, args=(lifeline, scratch, running), daemon=True).start()
    faulthandler.enable(stack_file, all_threads=False)
    faulthandler.register(signal.SIGUSR1, stack_file, all_threads=False, chain=True)  # which then ends it
    shared, count, connection = mmap.mmap(heartbeat_file, HEARTBEAT_BYTES), itertools.count(1), Connection(socket)

    def heartbeat(blame: AttemptFailure | None) -> None:
        encoded = msgspec.msgpack.encode(blame) if blame else b""
        shared[: HEARTBEAT.size + len(encoded)] = HEARTBEAT.pack(next(count), len(encoded)) + encoded

    try:
        while True:
            sys.path[:], task = connection.recv()
            enter_job_environment(task.spec.directory, task.spec.import_paths)
            heartbeat(None)
            running.append(Attempt(task, heartbeat))
            result = running[0].run()
            running.clear()
            sys.stdout.flush()
            connection.send(result)
    except (EOFError, ConnectionError):
        shutil.rmtree(scratch, ignore_errors=True)
