"""Shows the progress of `loggos sim` on stderr: a bar on a terminal, and otherwise one line per seed."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import TracebackType

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, TextColumn, TimeElapsedColumn, TimeRemainingColumn
from rich.progress import Progress as Bar


class SeedProgress:
    """A context manager that shows how many seeds have finished."""

    def __init__(self, seeds: int) -> None:
        self._bar: Bar | None = None
        if sys.stderr.isatty():
            columns = (TextColumn("seeds"), BarColumn(), MofNCompleteColumn(), TextColumn("{task.fields[failed]} failed"))
            self._bar = Bar(*columns, TimeElapsedColumn(), TimeRemainingColumn(), console=Console(stderr=True), transient=True)
            self._task = self._bar.add_task("seeds", total=seeds, failed=0)

    def __enter__(self) -> SeedProgress:
        if self._bar is not None:
            self._bar.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if self._bar is not None:
            self._bar.stop()

    def advance(self, line: str, failed: int) -> None:
        """Show that one more seed has been simulated.

        On a terminal, advance the progress bar and show `failed`, the number of failed seeds so far. Otherwise print `line`.
        """
        if self._bar is not None:
            self._bar.update(self._task, advance=1, failed=failed)
        else:
            print(line, file=sys.stderr, flush=True)

    def interrupt(self, print_lines: Callable[[], None]) -> None:
        """Call `print_lines` with the progress bar hidden, so that its output stays above the bar."""
        if self._bar is None:
            print_lines()
            return
        self._bar.stop()
        print_lines()
        self._bar.start()
