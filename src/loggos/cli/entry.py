"""Where the command `loggos` begins. It hears signals to stop before it imports anything heavy: that takes a second on a small
machine, and longer on a busy one."""

from __future__ import annotations

import gc
import sys

from loggos.host.signals import exit_on_stop_signals

SERVER_COMMANDS = ("node", "up")  # commands that run until they are told to stop
SHORT_LIVED_COMMANDS = (
    "job",
    "fs",
    "hadoop",
)  # often done in less time than their imports take, of which collections are a tenth


def main() -> None:
    exit_on_stop_signals(is_graceful=sys.argv[1:2] != [] and sys.argv[1] in SERVER_COMMANDS)
    if sys.argv[1:2] and sys.argv[1] in SHORT_LIVED_COMMANDS:
        gc.set_threshold(100_000)
    from loggos.cli.main import main as run

    run()
