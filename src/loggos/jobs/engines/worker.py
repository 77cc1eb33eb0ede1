"""A local worker process that runs map and reduce tasks.

It receives them over a socket from its parent process, which coordinates the job, and exits when the parent does.

The worker's heartbeat is in shared memory, so the parent can read it even if the worker hangs or has died. It consists of a
progress counter (u64), a size (u32), and in MessagePack the failure to record if the worker dies. The worker writes its stack to
a file when it crashes or receives SIGUSR1.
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

if TYPE_CHECKING:  # The coordinator imports this module early, before it can afford that import.
    from loggos.jobs.attempt import Attempt

HEARTBEAT_BYTES: Final = 64 << 10
HEARTBEAT: Final = struct.Struct("QI")
# the garbage collector's threshold: more objects than a block or a merge window creates, none of them in a cycle
_COLLECTED_AFTER: Final = 200_000


def _watch(lifeline: int, scratch: str, running: list[Attempt]) -> None:
    """Run the worker's monitor thread: send a heartbeat whenever the task in `running` has advanced to another record.

    `lifeline` is a pipe that closes when the parent process exits. Then the temporary directory `scratch` is deleted, and the
    worker's process group is killed.
    """
    last = 0
    with selectors.PollSelector() as parent:
        parent.register(lifeline, selectors.EVENT_READ)
        while not parent.select(POLL_INTERVAL_S):
            for attempt in running[:]:
                current = attempt.current
                if attempt.task.reports_each_record or current is None:
                    continue
                record_number = current()[0]
                if record_number != last:
                    last = record_number
                    attempt.heartbeat(None)
    shutil.rmtree(scratch, ignore_errors=True)
    os.killpg(0, signal.SIGKILL)  # The group includes the commands that this worker runs.


def main(socket: int, lifeline: int, heartbeat_file: int, stack_file: int, scratch: str) -> None:
    """Run the task attempts that arrive on `socket`, until the parent process closes it.

    `scratch` is the worker's temporary directory. The other arguments are inherited file descriptors: `lifeline` is a pipe that
    closes when the parent exits, `heartbeat_file` is shared with the parent, and `stack_file` receives the stack on a crash.
    """
    gc.set_threshold(_COLLECTED_AFTER)
    from loggos.jobs.attempt import Attempt
    from loggos.jobs.shipping import enter_job_environment

    for descriptor in (socket, lifeline):
        os.set_inheritable(descriptor, False)
    running: list[Attempt] = []
    threading.Thread(target=_watch, args=(lifeline, scratch, running), daemon=True).start()
    faulthandler.enable(stack_file, all_threads=False)
    # The chained default action then ends the process.
    faulthandler.register(signal.SIGUSR1, stack_file, all_threads=False, chain=True)
    shared = mmap.mmap(heartbeat_file, HEARTBEAT_BYTES)
    count = itertools.count(1)
    connection = Connection(socket)

    def heartbeat(crash_report: AttemptFailure | None) -> None:
        encoded = msgspec.msgpack.encode(crash_report) if crash_report else b""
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
