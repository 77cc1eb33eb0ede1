"""What the overview reports about drains, maintenance, backups and security."""

from __future__ import annotations

import time

from loggos.ui.admin.backups import backup_problems, read_backups
from loggos.ui.admin.caller import SLOW_AGE_S, read_caller
from loggos.ui.admin.members import drain_problems, maintenance_problems, read_drains, read_members
from loggos.ui.admin.users import security_problems
from loggos.ui.area import Problem
from loggos.ui.request import Request


def find_problems(request: Request) -> list[Problem]:
    """Return the problems that the user may see."""
    caller = read_caller(request)
    if not caller.may_monitor:
        return []
    members = read_members(request, SLOW_AGE_S)
    problems = drain_problems(read_drains(request, members)) + maintenance_problems(members) + security_problems(caller)
    if caller.may_administer and any(member["is_leader"] for member in members):
        problems += backup_problems(read_backups(request, SLOW_AGE_S), time.time() * 1000)
    return problems
