"""What the backup commands share: their URL argument, their formats, their progress display and their verdict."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Final

from typer import Argument, Exit

from loggos.backups.messages import LOCK_WAIT, BackupError
from loggos.backups.repository.omissions import left_out_words
from loggos.backups.repository.outcome import Outcome
from loggos.base.sizes import format_size
from loggos.cli.exit_codes import CommandError, ExitCode, Situation, situation_of, warn
from loggos.cli.terminal import erase_line, progress_bar
from loggos.client.admin_api import AdminError

_REDRAW_S: Final = 0.1
_LINE_EVERY_S: Final = 10.0

Url = Annotated[str, Argument(metavar="URL", help="A folder, or an fsspec URL such as s3://bucket/loggos", show_default=False)]


def format_time(wall_ms: int) -> str:
    """Return a time in UTC."""
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(wall_ms / 1000))


def conclude(outcome: Outcome, as_json: bool, details: str = ".") -> None:
    """End a command that has taken a backup: print its outcome, and exit with 1 if it is incomplete."""
    for warning in outcome.warnings:
        warn(warning)
    if not as_json:
        verdict = "is complete" if outcome.is_complete else "is stored, but incomplete"
        print(f"Backup {outcome.name} {verdict}: {format_size(outcome.size)}{details}")
        print(f"It leaves out: {left_out_words(outcome.left_out)}.")
    if not outcome.is_complete:
        raise Exit(ExitCode.FAILED)


class _ProgressDisplay:
    """Shows a progress bar on a terminal, and elsewhere a line at the start of each step and then every ten seconds."""

    def __init__(self) -> None:
        self._is_terminal = sys.stderr.isatty()
        self._step = ""
        self._shown_s = 0.0

    def __call__(self, step: str, done_bytes: int, total_bytes: int) -> None:
        if step.startswith(LOCK_WAIT):
            self.show_lock_wait(step)
            return
        now_s = time.monotonic()
        if step == self._step and now_s - self._shown_s < (_REDRAW_S if self._is_terminal else _LINE_EVERY_S):
            return
        self._step = step
        self._shown_s = now_s
        done_bytes = min(done_bytes, total_bytes)  # which may be an estimate
        line = f"{step}: {format_size(done_bytes)} of {format_size(total_bytes)}" if total_bytes else step
        if self._is_terminal:
            print(f"{erase_line()}{progress_bar(done_bytes, total_bytes)} {line}", end="", file=sys.stderr, flush=True)
        else:
            print(line, file=sys.stderr, flush=True)

    def show_lock_wait(self, step: str, *sizes: int) -> None:
        """Print the notice of a wait for a lock once, because it is too long for a bar. Ignore any other step."""
        if step.startswith(LOCK_WAIT) and step != self._step:
            self.clear()
            self._step = step
            warn(step)

    def clear(self) -> None:
        """Remove the progress bar."""
        if self._is_terminal and self._step:
            print(erase_line(), end="", file=sys.stderr, flush=True)


@contextmanager
def working() -> Iterator[_ProgressDisplay]:
    """Yield a progress display for a backup or restore command, and turn a failure inside the block into exit code 1."""
    display = _ProgressDisplay()
    try:
        yield display
    except (BackupError, AdminError) as error:
        raise CommandError(situation_of(error) if isinstance(error, AdminError) else Situation.REJECTED, str(error)) from None
    finally:
        display.clear()
