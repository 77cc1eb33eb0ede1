"""The part of the launch step that lets a session on a database dump it, or act as its superuser.

A *session* is a task that runs a user's command, such as `loggos db psql`. For pg_dump and for the superuser, the command is run
through clients.py.
"""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from loggos.fleet.agent.launch import account_of
from loggos.fleet.managed.postgres.names import SUPERUSER

if TYPE_CHECKING:
    from loggos.fleet.runner.interface import Launch
    from loggos.fleet.specs.workloads import Session, WorkloadSpec

_CLIENTS: Final = (sys.executable, "-P", "-m", "loggos.fleet.postgres.clients")


def complete_session(launch: Launch, session: Session, database: WorkloadSpec, superuser_password: str) -> Launch:
    """Return the launch of a session that has libpq's variables.

    The superuser's session runs under the database's account, because tasks of one account can read each other's variables.
    """
    if session.is_admin:
        variables = {**launch.environment, "PGUSER": SUPERUSER, "PGPASSWORD": superuser_password}
        return replace(launch, command=(*_CLIENTS, *launch.command), environment=variables, account=account_of(database))
    if launch.command[0] == "pg_dump":
        return replace(launch, command=(*_CLIENTS, *launch.command))
    if launch.command[0] == "python":  # PostgreSQL's folder comes first on the PATH, and may be /usr/bin
        return replace(launch, command=(sys.executable, *launch.command[1:]))
    return launch
