"""Sets up signals and garbage collection for the `loggos` command before its imports, which can take a second or more."""

from __future__ import annotations

import gc
import signal
import sys
from types import TracebackType
from typing import NamedTuple

from loggos.host.signals import exit_on_stop_signals, unwind_on_stop_signals

SERVER_COMMANDS = ("node", "zookeeper", "up", "init", "join", "proxy", "console")  # these run until a signal stops them
MEASURING_COMMANDS = ("bench", "tour")  # these report latencies, which rarer and longer garbage collections would distort


class Command(NamedTuple):
    """A top-level command. `target` is "module:name" of a function or a `typer.Typer`, imported only when it is needed."""

    name: str
    panel: str
    summary: str
    target: str


def _print_unless_interrupted(kind: type[BaseException], error: BaseException, traceback: TracebackType | None) -> None:
    """Print an uncaught exception, except for Ctrl-C, which Typer handles only once the imports are done."""
    if not isinstance(error, KeyboardInterrupt):
        sys.__excepthook__(kind, error, traceback)


def prepare_process() -> None:
    """Install the signal handlers and tune the garbage collector for the command in `sys.argv`."""
    name = sys.argv[1] if len(sys.argv) > 1 else ""
    exit_on_stop_signals(is_graceful=name in SERVER_COMMANDS)
    if name == "fs":
        unwind_on_stop_signals()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # With an inherited SIG_IGN, no child's exit could be waited for.
    sys.excepthook = _print_unless_interrupted
    if name not in MEASURING_COMMANDS:
        gc.set_threshold(100_000)  # with the default, collections take a tenth of the imports' time; a node sets its own later
