"""Queries the sessions of a PostgreSQL server from pg_stat_activity, and finds the workloads to which they belong.

Loggos gives each task a name in $PGAPPNAME, which most drivers send as `application_name`: "WORKLOAD task ID", or "exec on
WORKLOAD" for a user's interactive command. Any client can send another name, so names are untrusted. The reports on locks and on
connections use this module.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec

PROBE: Final = "loggos-probe"  # This is the application_name of Loggos's health check, which makes test commits.
NAME_CHARS_MAX: Final = 63  # PostgreSQL cuts a longer application_name
# At most this many blockers are listed for a session. In a lock queue, each session is blocked by all that are ahead of it, so
# complete lists would grow quadratically.
BLOCKERS_MAX: Final = 20
QUERY_CHARS_MAX: Final = 1_000
# This is the application_name of a pooled client that sends none. After a workload's name, it is that of its pooled clients.
POOLED: Final = "pooled"
_EXEC: Final = "exec on "
_TASK: Final = re.compile(r"([a-z0-9][a-z0-9_.-]*) task [0-9]+")
PREPARED: Final = 0  # the process id that PostgreSQL gives for any prepared transaction
# This SQL expression returns an array of JSON objects with the fields of `Backend`. PostgreSQL's own processes are included only
# while they are in a transaction, because they hold no lock otherwise. One entry stands for all prepared transactions.
BACKENDS: Final = f"""ARRAY(SELECT jsonb_build_object(
  'pid', pid,
  'is_client', backend_type = 'client backend',
  'user', coalesce(usename, ''),
  'name', CASE backend_type WHEN 'client backend' THEN application_name ELSE backend_type END,
  'state', coalesce(state, ''),
  'open_s', extract(epoch FROM now() - coalesce(xact_start, state_change, backend_start, now()))::float,
  'awaits_standby', wait_event IS NOT DISTINCT FROM 'SyncRep',
  'lock', CASE wait_event_type WHEN 'Lock' THEN wait_event ELSE '' END,
  'waited_s', coalesce(extract(epoch FROM now() - waitstart), 0)::float,
  'blockers', CASE wait_event_type WHEN 'Lock' THEN (pg_blocking_pids(pid))[1:{BLOCKERS_MAX}] ELSE '{{}}' END,
  'query', CASE state WHEN 'idle' THEN '' ELSE left(query, {QUERY_CHARS_MAX}) END)
  FROM pg_stat_activity
  LEFT JOIN (SELECT pid, min(waitstart) AS waitstart FROM pg_locks WHERE NOT granted GROUP BY pid) waits USING (pid)
  WHERE backend_type = 'client backend' OR xact_start IS NOT NULL
  UNION ALL SELECT jsonb_build_object(
    'pid', {PREPARED}, 'is_client', false, 'state', 'prepared', 'open_s', extract(epoch FROM now() - min(prepared))::float)
  FROM pg_prepared_xacts HAVING count(*) > 0)"""


class Backend(msgspec.Struct, frozen=True):
    """A session, or the oldest prepared transaction. `name` and `query` are a client's text, and `query` may contain secrets."""

    pid: int
    user: str = ""
    name: str = ""
    state: str = ""
    is_client: bool = True
    open_s: float = 0.0  # This is the age of the session's transaction or, outside a transaction, of its state.
    lock: str = ""  # This is the type of the lock that the session waits for, or "".
    waited_s: float = 0.0  # The session has waited this long for that lock.
    blockers: tuple[int, ...] = ()  # These are the process ids of the sessions that block this session.
    query: str = ""
    # True if the session has committed, and keeps its locks until the synchronous standby confirms the commit.
    awaits_standby: bool = False


def client_name(spec: WorkloadSpec, task: int) -> str:
    """Return the application_name of a task's connections."""
    name = f"{_EXEC}{spec.acts_as}" if spec.session is not None else f"{spec.name} task {task}"
    return name[:NAME_CHARS_MAX]


def pooled_name(spec: WorkloadSpec) -> str:
    """Return the application_name of a workload's pooled clients. All its tasks share it, or the pool would keep changing it."""
    return f"{spec.acts_as[: NAME_CHARS_MAX - len(POOLED) - 1]} {POOLED}"


def is_pooled_name(name: str) -> bool:
    """Return whether an application_name is that of a pool's connection."""
    return name.rpartition(" ")[2] == POOLED


def workload_of(name: str) -> str:
    """Return the workload whose task has this application_name, or ""."""
    found = _TASK.fullmatch(name)
    return found[1] if found else ""


def is_known_name(name: str) -> bool:
    """Return whether Loggos has chosen an application_name."""
    return bool(workload_of(name)) or name.startswith(_EXEC) or name == PROBE or is_pooled_name(name)


def harmless(text: str) -> str:
    """Return a client's text with "_" for each character that is special in a shell, in SQL or in a message.

    In LIKE, "_" matches any character, so the result is also a pattern that matches the original text.
    """
    return re.sub(r"[^A-Za-z0-9 .:/@-]", "_", text)


def admin_command(database: str, statement: str) -> str:
    """Return the command that runs a statement as the superuser, for whom PostgreSQL reserves connections."""
    return f'`loggos db psql {database} --admin -- -c "{statement}"`'
