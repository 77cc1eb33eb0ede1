"""Where the command `loggos` begins. It hears signals to stop before it imports anything heavy: that takes a second on a small
machine, and longer on a busy one."""

from __future__ import annotations

import gc
import sys

from loggos.host.signals import end_when_told

SERVERS = ("node", "up")  # commands that run until they are told to stop
BRIEF = ("job", "fs", "hadoop")  # often done in less time than their imports take, of which collections are a tenth


def main() -> None:
    end_when_told(in_order=sys.argv[1:2] != [] and sys.argv[1] in SERVERS)
    if sys.argv[1:2] and sys.argv[1] in BRIEF:
        gc.set_threshold(100_000)
    from loggos.cli.main import main as run

    run()
