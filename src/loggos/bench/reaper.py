"""Kills the nodes if the process that started them is killed. It runs as `python -m loggos.bench.reaper`, and reads one pid per
line from stdin.

When stdin closes, it kills every listed process that is still alive. After a clean shutdown there is none. A pid that another
process has reused meanwhile is not signalled.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Iterable

import psutil


def read_processes(lines: Iterable[str]) -> list[psutil.Process]:
    """Return a handle for each pid as soon as it is read, omitting processes that have already exited."""
    processes = []
    for line in lines:
        try:
            processes.append(psutil.Process(int(line)))
        except psutil.NoSuchProcess:
            pass
    return processes


def main() -> int:
    """Wait until stdin closes, then kill the listed processes."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    for process in read_processes(iter(sys.stdin.readline, "")):
        try:
            process.kill()  # psutil raises NoSuchProcess if the pid was reused.
        except psutil.NoSuchProcess:
            pass
    return 0


if __name__ == "__main__":
    sys.exit(main())
