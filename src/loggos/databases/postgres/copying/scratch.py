"""The *scratch server* of a copy: the source's data, recovered in the task's directory, where it is masked and then dumped.

The superuser acts only in `disarm`, before any SQL of the user has run. The masking script and pg_dump sign in as OWNER, the
application's role, so they can do no more than `loggos db psql` on the source.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from loggos.databases.postgres.archive.archive import Archive
from loggos.databases.postgres.archive.recovery import Progress, recover, running
from loggos.databases.postgres.archive.recovery_plan import RecoveryPlan, plan_recovery
from loggos.databases.postgres.copying.connection import Connection, SqlError
from loggos.databases.postgres.copying.job import Job
from loggos.databases.postgres.drill import DATA, scratch_instance, scratch_login
from loggos.databases.postgres.imports.collations import OPTIONS
from loggos.databases.postgres.instance.programs import DatabaseError
from loggos.fleet.managed.postgres.names import DATABASE, OWNER, SUPERUSER

# Nothing here has to survive a crash. The log is left without statements, since nobody reads it.
_SETTINGS: Final = {"fsync": "off", "full_page_writes": "off", "log_statement": "none", "log_min_duration_statement": "-1"}
_WRITABLE: Final = "-c default_transaction_read_only=off -c statement_timeout=0"
# With the role "replica", no event trigger fires.
_SUPERUSER_OPTIONS: Final = (
    f"{_WRITABLE} -c search_path=pg_catalog -c role=none -c local_preload_libraries= -c session_replication_role=replica "
    "-c client_min_messages=notice -c lc_messages=C"
)
# These extensions connect to other servers, read the machine's files, or run jobs.
OUTWARD_EXTENSIONS: Final = ("dblink", "file_fdw", "http", "pg_cron", "pg_net", "pglogical", "postgres_fdw")
_IS_OWN: Final = "NOT EXISTS (SELECT FROM pg_depend WHERE classid = o.tableoid AND objid = o.oid AND deptype = 'e')"
# Each row is the kind and the name of an object that is dropped, in this order.
_OUTWARD_OBJECTS: Final = f"""
SELECT 'event trigger', quote_ident(evtname) FROM pg_event_trigger o WHERE {_IS_OWN} UNION ALL
SELECT 'publication', quote_ident(pubname) FROM pg_publication UNION ALL
SELECT 'server', quote_ident(srvname) FROM pg_foreign_server UNION ALL
SELECT 'foreign data wrapper', quote_ident(fdwname) FROM pg_foreign_data_wrapper o WHERE {_IS_OWN} UNION ALL
SELECT 'extension', quote_ident(extname) FROM pg_extension WHERE extname IN {OUTWARD_EXTENSIONS}
"""
_SUBSCRIPTIONS: Final = "SELECT 'subscription ' || quote_ident(subname) FROM pg_subscription"
# Each row is a reason why the owner could not mask or load the data, or why the copy would answer differently.
_OBSTACLES: Final = f"""
SELECT 'its application acts as the role ' || substr(entry, length('role=') + 1)
FROM pg_db_role_setting, unnest(setconfig) entry
WHERE setrole = '{OWNER}'::regrole AND entry ~ '^role=' AND entry NOT IN ('role={OWNER}', 'role=none') UNION ALL
SELECT format('the table %s has row-level security, and belongs to %s', oid::regclass, relowner::regrole)
FROM pg_class o WHERE relrowsecurity AND NOT pg_has_role('{OWNER}', relowner, 'USAGE') AND {_IS_OWN} UNION ALL
SELECT format('the function %s is written in %s, which only a superuser may use', o.oid::regprocedure, lanname)
FROM pg_proc o JOIN pg_language l ON l.oid = prolang WHERE o.oid >= 16384 AND NOT lanpltrusted
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = o.tableoid AND objid = o.oid AND deptype IN ('e', 'i'))
"""
# An administrator may have given the owner powers over the machine. It loses every group through which it has any.
_POWERFUL_GROUPS: Final = f"""
SELECT DISTINCT roleid::regrole::text FROM pg_auth_members, pg_roles powerful
WHERE member = '{OWNER}'::regrole AND pg_has_role(roleid, powerful.oid, 'MEMBER')
    AND (rolsuper OR rolcreaterole OR rolname ~ '^pg_(execute|read|write)_server_')
"""
# Without BYPASSRLS, forced row-level security would hide rows from the masking script. An owner can lift that anyway.
_OWNER_POWERS: Final = f"ALTER ROLE {OWNER} NOSUPERUSER NOCREATEROLE NOCREATEDB NOREPLICATION BYPASSRLS"
_EXTENSIONS: Final = """
SELECT extname, nspname FROM pg_catalog.pg_extension e JOIN pg_catalog.pg_namespace n ON n.oid = extnamespace
WHERE extname <> 'plpgsql' ORDER BY e.oid
"""
_SEARCH_PATH: Final = "SELECT setting FROM pg_catalog.pg_settings WHERE name = 'search_path' AND source <> 'default'"


class Layout(NamedTuple):
    """What a database needs before a dump can be loaded into it."""

    options: dict[str, str]  # of CREATE DATABASE, such as the collation
    extensions: dict[str, str]  # the schema of each, in the order of their creation
    search_path: str | None  # of the application's sessions, unless it is the default
    size_bytes: int


def plan_of(job: Job, archive: Archive) -> RecoveryPlan:
    """Return how to recover all that the source has archived. Raises DatabaseError."""
    with archive.contents() as contents:
        plan = plan_recovery(contents, job.generation)
    if plan.obstacle:
        remedy = f"run `loggos db base-backup {job.source}`"
        raise DatabaseError(f"{job.source} cannot be recovered, because {plan.obstacle}: {remedy}")
    # Barman would unpack a tablespace at its original path, which the source may be using.
    if any(re.match(rf"{plan.generation}/base/\w+/\d+\.tar", key) for key in contents.sizes):
        raise DatabaseError(f"{job.source} has a tablespace: use `loggos db dump` and `loggos db import`")
    return plan


@contextmanager
def recovered(job: Job, archive: Archive, plan: RecoveryPlan, progress: Progress) -> Iterator[None]:
    """Recover the source, and run the server during the block, without a port or background workers. Raises DatabaseError."""
    instance, settings = scratch_instance(job.source, job.postgres)
    settings |= _SETTINGS
    instance = recover(instance, archive, plan, DATA.absolute(), 0, settings, progress)
    with running(instance, DATA.absolute(), settings):
        yield


def owner_login() -> dict[str, str]:
    """Return libpq's variables for the owner's sessions, which keep the application's settings, such as its search path."""
    return scratch_login(OWNER, _WRITABLE) | {"PGDATABASE": DATABASE}


def disarm(source: str) -> list[str]:
    """Drop what could act outside the database, and return its names. Also limit the owner's powers. Raises DatabaseError."""
    with Connection(scratch_login(SUPERUSER, _SUPERUSER_OPTIONS) | {"PGDATABASE": DATABASE}) as superuser:
        # A prepared transaction was not committed, and its locks would block the script for ever.
        for name in superuser.column("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"):
            superuser.rows("ROLLBACK PREPARED %s", name)
        left_out = superuser.column(_SUBSCRIPTIONS)  # pg_dump skips these.
        for kind, name in superuser.rows(_OUTWARD_OBJECTS):
            superuser.rows(f"DROP {kind} IF EXISTS {name} CASCADE")
            left_out.append(f"{kind} {name}")
        left_out += re.findall(r"drop cascades to (?!\d+ other objects)(.+)", "".join(superuser.notices))
        for group in superuser.column(_POWERFUL_GROUPS):
            superuser.rows(f"REVOKE {group} FROM {OWNER}")
        superuser.rows(_OWNER_POWERS)
        obstacles = superuser.column(_OBSTACLES)
        if superuser.column(_POWERFUL_GROUPS):  # From version 16 on, only its grantor can revoke a membership.
            obstacles.append(f"the role {OWNER} can become a superuser")
    if obstacles:
        remedy = f"use `loggos db dump {source} --admin` and `loggos db import`"
        raise DatabaseError(f"{source} cannot be copied, because {obstacles[0]}: {remedy}")
    return left_out


def mask(script: str) -> None:
    """Run the masking script, and commit it. Raises DatabaseError unless it has taken effect."""
    with Connection(owner_login()) as owner:
        # A deferred trigger would save former values after the script has emptied its history table.
        owner.rows("BEGIN; SET CONSTRAINTS ALL IMMEDIATE")
        transaction = owner.value("SELECT pg_catalog.pg_current_xact_id()")
        try:
            owner.rows(script)
            owner.rows("COMMIT")
        except SqlError as error:
            place = f" in line {script.count('\n', 0, error.position - 1) + 1}" if error.position else ""
            raise DatabaseError(f"the masking script has failed{place}: {error}") from None
    with Connection(owner_login()) as owner:
        if owner.value("SELECT pg_catalog.pg_xact_status(%s)", transaction) != "committed":
            raise DatabaseError("the masking script has not committed its changes: remove its ROLLBACK")


def layout() -> Layout:
    """Describe the database as it is at present. Raises DatabaseError."""
    with Connection(owner_login()) as owner:
        search_path = next(iter(owner.column(_SEARCH_PATH)), None)
        owner.rows("SET search_path = pg_catalog")
        options = owner.value(OPTIONS.replace("$1", "current_database()"))
        size_bytes = owner.value("SELECT pg_database_size(current_database())")
        return Layout(options, dict(owner.rows(_EXTENSIONS)), search_path, size_bytes)
