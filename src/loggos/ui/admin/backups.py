"""The page of the backups that the cluster has a record of, and the rule for when one is overdue."""

from __future__ import annotations

import shlex
import time
from collections.abc import Sequence
from itertools import pairwise
from statistics import median
from typing import Final

import msgspec

from loggos.app.backup.state_machine import BackupRow
from loggos.ui.admin.caller import require_api
from loggos.ui.admin.commands import command_words
from loggos.ui.area import Problem, View
from loggos.ui.clients import Clients
from loggos.ui.formatting import duration
from loggos.ui.request import AGE_S, Request

# The cluster does not know the operator's schedule, so a backup is overdue after twice the usual interval.
RECENT_COUNT: Final = 8  # the backups that give that interval: few enough to follow a change of schedule
OVERDUE_MS_MIN: Final = 6 * 3_600_000  # a few backups by hand, minutes apart, are not a schedule
OVERDUE_MS_DEFAULT: Final = 8 * 86_400_000  # before the third backup; it allows for a weekly one
_EXAMPLE_LOCATION: Final = "/mnt/backups/loggos"


def _load_backups(clients: Clients) -> list[BackupRow]:
    return msgspec.convert(clients.admin.call("backup/list"), list[BackupRow])


def read_backups(request: Request, age_s: float = AGE_S) -> list[BackupRow]:
    """Return the backups, the newest first. Raises PermissionError unless the user is an administrator."""
    if not require_api(request).may_administer:
        raise PermissionError("backups are shown only to users with the role `admin`")
    return request.read("Backups", _load_backups, age_s=age_s)


def _usual_interval_ms(complete: Sequence[BackupRow]) -> float | None:
    intervals = [newer.began_wall_ms - older.began_wall_ms for newer, older in pairwise(complete[:RECENT_COUNT])]
    return median(intervals) if len(intervals) > 1 else None


def _command(verb: str, backups: Sequence[BackupRow]) -> str:
    return shlex.join(command_words(f"loggos backup {verb}", [backups[0].location if backups else _EXAMPLE_LOCATION]))


def backup_problems(backups: Sequence[BackupRow], now_ms: float) -> list[Problem]:
    """Return a problem if the newest backup has failed or is overdue. A cluster that never had one has no problem."""
    ended = [each for each in backups if each.is_complete or not each.expires_ms]
    if not ended:
        return []
    age_ms = now_ms - ended[0].began_wall_ms
    remedy = f"check the output of the job that takes backups, and run `{_command('create', ended)}`"
    if not ended[0].is_complete:
        cause = f"the backup {ended[0].name} began {duration(age_ms)} ago, and its command failed or stopped responding"
        return [Problem("The last backup failed", cause, remedy, "/backups")]
    interval_ms = _usual_interval_ms([each for each in ended if each.is_complete])
    if age_ms <= (OVERDUE_MS_DEFAULT if interval_ms is None else max(2 * interval_ms, OVERDUE_MS_MIN)):
        return []
    usual = f", and those before it were {duration(interval_ms)} apart" if interval_ms else ""
    return [Problem("A backup is overdue", f"the last complete backup is {duration(age_ms)} old{usual}", remedy, "/backups")]


def list_backups(request: Request) -> View:
    """List the backups, with the commands that take and verify one."""
    backups = read_backups(request)
    complete = [each for each in backups if each.is_complete]
    search = request.text("search", "")
    variables = {
        "backups": request.paged([each for each in backups if search in each.name or search in each.location]),
        "newest": complete[0] if complete else None,
        "running": sum(bool(each.expires_ms) for each in backups),
        "interval_ms": _usual_interval_ms(complete),
        "problems": backup_problems(backups, time.time() * 1000),
        "take": _command("create", complete or backups),
        "verify": _command("verify", complete or backups),
    }
    return View("admin/backups.html", "Backups", variables)
