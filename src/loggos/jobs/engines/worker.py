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
import signal
import struct
import sys
import threading
from multiprocessing.connection import Connection
from typing import Final

import msgspec

from loggos.jobs.records import Failure

PULSE_BYTES: Final = 64 << 10
PULSE: Final = struct.Struct("QI")
_COLLECTED_AFTER: Final = 200_000  # objects: more than a block or a window makes, none of which is in a cycle


def _end_with_parent(lifeline: int) -> None:
    os.read(lifeline, 1)
    os.killpg(0, signal.SIGKILL)  # its own group, with the commands that it runs


def main(socket: int, lifeline: int, pulse_file: int, stack_file: int) -> None:
    gc.set_threshold(_COLLECTED_AFTER)
    from loggos.jobs.attempt import Attempt

    for descriptor in (socket, lifeline):
        os.set_inheritable(descriptor, False)
    threading.Thread(target=_end_with_parent, args=(lifeline,), daemon=True).start()
    faulthandler.enable(stack_file, all_threads=False)
    faulthandler.register(signal.SIGUSR1, stack_file, all_threads=False, chain=True)  # which then ends it
    pulse, count, connection = mmap.mmap(pulse_file, PULSE_BYTES), itertools.count(1), Connection(socket)

    def beat(blame: Failure | None) -> None:
        said = msgspec.msgpack.encode(blame) if blame else b""
        pulse[: PULSE.size + len(said)] = PULSE.pack(next(count), len(said)) + said

    try:
        while True:
            sys.path[:], task = connection.recv()
            beat(None)
            result = Attempt(task, beat).run()
            sys.stdout.flush()
            connection.send(result)
    except (EOFError, ConnectionError):
        return
