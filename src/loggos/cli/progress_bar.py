"""The progress bar of commands that copy many bytes."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from loggos.cli.escaping import escape_controls

ShowProgress = Callable[[str, int, int | None], None]  # takes a name, the bytes copied, and their total if it is known


@contextmanager
def progress_bar(is_wanted: bool = True) -> Iterator[ShowProgress]:
    """Show a bar on standard error during the block, if that is a terminal."""
    if not is_wanted or not sys.stderr.isatty():
        yield lambda name, done, total: None
        return
    from rich import progress as bars
    from rich.console import Console

    def show(name: str, done: int, total: int | None) -> None:
        one_line = " ".join(escape_controls(name).split())
        bar.update(task, description=f"{one_line[-30:]:<30}", completed=done, total=total)

    title = bars.TextColumn("{task.description}", markup=False)
    columns = title, bars.BarColumn(), bars.DownloadColumn(), bars.TransferSpeedColumn(), bars.TimeRemainingColumn()
    with bars.Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task("", total=None)
        yield show
