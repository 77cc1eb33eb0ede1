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
    """Read one pid per line until the input ends, and return those processes, except any that had already exited.

    Each pid is looked up as soon as it is read, so that psutil can detect its reuse by another process.
    """
    processes = []
    for line in lines:
        try:
            processes.append(psutil.Process(int(line)))
        except psutil.NoSuchProcess:
            pass
    return processes


def main() -> int:
    """Read pids from stdin until it closes, then kill those processes."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    for process in read_processes(iter(sys.stdin.readline, "")):
        try:
            process.kill()  # psutil raises NoSuchProcess if the pid was reused.
        except psutil.NoSuchProcess:
            pass
    return 0


if __name__ == "__main__":
    sys.exit(main())
