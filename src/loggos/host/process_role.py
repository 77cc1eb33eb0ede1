"""Shows the role of a long-running process in `ps` and `top`, on Linux.

The setproctitle package is not used, because it overwrites the arguments and, by default, /proc/PID/environ. Operators tell nodes
apart by the arguments, and a node's child process uses them to recognise a leftover process that it replaces.
"""

from __future__ import annotations

import ctypes
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

_PR_SET_NAME: Final = 15
# The address of the command line in memory is field 48 of proc_pid_stat(5). This index counts from the first field after the
# name.
_ARG_START: Final = 45


def show_role(role: str, *, in_command_line: bool = False) -> None:
    """Name this process "loggos-ROLE", of which the kernel keeps 15 bytes. Call it in the main thread.

    A forked process has its parent's command line. With `in_command_line`, the name replaces the interpreter's path there too.
    """
    if sys.platform != "linux":
        return
    name = f"loggos-{role}".encode()
    ctypes.CDLL(None).prctl(_PR_SET_NAME, name, 0, 0, 0)
    if in_command_line:
        with suppress(OSError):  # a hardened kernel may forbid it
            _replace_program(name)


def _replace_program(name: bytes) -> None:
    """Replace the first word of the command line, unless the line would grow into the environment, which follows it in memory."""
    former = Path("/proc/self/cmdline").read_bytes()
    arguments = former.partition(b"\0")[2].rstrip(b"\0")
    line = name + b"\0" + arguments + b"\0"
    if len(line) <= len(former):
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            memory.seek(int(fields[_ARG_START]))
            memory.write(line.ljust(len(former), b"\0"))
