"""The sessions of a PostgreSQL, as pg_stat_activity lists them, and the names by which they lead back to workloads.

A task gets its name in $PGAPPNAME, which most drivers send as `application_name`. Any client can send another.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec

PROBE: Final = "loggos-probe"  # the application_name of the test commits
NAME_CHARS_MAX: Final = 63  # PostgreSQL cuts a longer application_name
BLOCKERS_MAX: Final = 20  # of one session. In a queue, each is blocked by all before it, so the whole lists grow quadratically
QUERY_CHARS_MAX: Final = 1_000
_EXEC: Final = "exec on "
_TASK: Final = re.compile(r"([a-z0-9][a-z0-9_.-]*) task [0-9]+")
PREPARED: Final = 0  # the process id that PostgreSQL gives for any prepared transaction
# An array of Backend. Of PostgreSQL's own processes, only those in a transaction can hold a lock.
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
    open_s: float = 0.0  # the age of its transaction, or else of its state
    lock: str = ""  # the type of the lock that it waits for
    waited_s: float = 0.0
    blockers: tuple[int, ...] = ()  # their process ids
    query: str = ""
    awaits_standby: bool = False  # it has committed, and keeps its locks until the synchronous standby confirms that


def client_name(spec: WorkloadSpec, task: int) -> str:
    """Return the application_name of a task's connections."""
    name = f"{_EXEC}{spec.acts_as}" if spec.session is not None else f"{spec.name} task {task}"
    return name[:NAME_CHARS_MAX]


def workload_of(name: str) -> str:
    """Return the workload whose task has this application_name, or ""."""
    found = _TASK.fullmatch(name)
    return found[1] if found else ""


def is_known_name(name: str) -> bool:
    """Return whether Loggos has chosen an application_name."""
    return bool(workload_of(name)) or name.startswith(_EXEC) or name == PROBE


def harmless(text: str) -> str:
    """Return a client's text without characters that are special in a shell, SQL or a message. As a LIKE pattern, it matches."""
    return re.sub(r"[^A-Za-z0-9 .:/@-]", "_", text)


def admin_command(database: str, statement: str) -> str:
    """Return the command that runs a statement as the superuser, for whom PostgreSQL reserves connections."""
    return f'`loggos db psql {database} --admin -- -c "{statement}"`'
