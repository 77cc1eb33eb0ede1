"""The main process of a *drill*, a temporary task that tests a backup of a PostgreSQL database.

The drill recovers the newest base backup and its WAL into a scratch *copy*, and checks the copy's tables, indexes and pages. It
also runs `drill_query`, an optional query that the user has configured, as OWNER, which is the application's role. The copy is in
the task's working directory, which the node deletes afterwards. The copy listens only on a socket in that directory.

The process reads a Request from standard input, and answers READY. The caller then puts the backup into the task's bucket, and
closes the input, which starts the drill. Progress and the final report go to standard output, as one JSON Message on each line.
"""

from __future__ import annotations

import os
import re
import secrets
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from loggos.base.sizes import format_size
from loggos.databases.postgres.archive.archive import Archive
from loggos.databases.postgres.archive.recovery import GapError, last_commit, recover_from, running, watching
from loggos.databases.postgres.instance.bootstrap import set_passwords
from loggos.databases.postgres.instance.instance import Instance
from loggos.databases.postgres.instance.programs import DatabaseError, UnavailableError, find_programs, run
from loggos.fleet.managed.postgres.drill_task import MEMORY_MIB, MEMORY_VARIABLE, READY, DrillReport, Message, Request
from loggos.fleet.managed.postgres.names import API_USER, DATABASE, OWNER, REPLICATOR, SUPERUSER
from loggos.fleet.specs.workloads import Postgres

RESERVE_BYTES: Final = 512 << 20  # The drill leaves this much of the disk free, so that the node can still start other tasks.
QUERY_S: Final = 600  # drill_query times out after this long.
_CHECKER_CHARS_MAX: Final = 4_000  # Only this much of the output of pg_amcheck or pg_checksums is read.
_TRANSACTION_TIMEOUT_VERSION: Final = 17  # This version of PostgreSQL added the setting transaction_timeout.
# The outputs of `check_query`'s statement that mean a failure, and the words for each.
_FAILING_ROWS: Final = {"": "no rows", "row|f": "false", "row|0": "0", "row|": "NULL"}
DATA: Final = Path("pgdata")
PORT: Final = "5432"  # only names the socket
_SETTINGS: Final = {
    # The copy must not affect anything outside it. Without background workers, no subscription or pg_cron job runs.
    "archive_mode": "off",
    "archive_cleanup_command": "",
    "recovery_end_command": "",
    "max_worker_processes": "0",
    "autovacuum": "off",
    "synchronous_standby_names": "",
    "listen_addresses": "",
    "unix_socket_directories": ".",
    "ssl": "off",
    # None of the user's settings may hide damage, or exceed the task's memory.
    "ignore_checksum_failure": "off",
    "ignore_invalid_pages": "off",
    "zero_damaged_pages": "off",
    "work_mem": "4MB",
    "wal_buffers": "4MB",
    "huge_pages": "off",
    "dynamic_shared_memory_type": "mmap",  # so that a kill leaves nothing in /dev/shm
}
# The user's values of these settings are dropped, because 5,000 connections would take a third of the task's memory.
_CONNECTIONS: Final = ("max_connections", "reserved_connections", "superuser_reserved_connections")
_SUPERUSER_OPTIONS: Final = (
    "-c search_path=pg_catalog -c lock_timeout=60s -c default_transaction_read_only=off -c role=none -c local_preload_libraries= "
    "-c statement_timeout=0 -c session_replication_role=replica"  # so that no event trigger runs
)
# pg_amcheck empties the search path, but up to version 16 the function of an index may rely on the application's path. So this
# gives each such function that sets no path one with all schemas, beginning with public.
_FIX_SEARCH_PATHS: Final = """
DO $$ DECLARE routine regprocedure; path text; BEGIN
  SELECT string_agg(quote_ident(nspname), ',' ORDER BY nspname <> 'public') INTO path FROM pg_namespace WHERE nspname !~ '^pg_';
  FOR routine IN SELECT DISTINCT p.oid FROM pg_index JOIN pg_depend ON objid = indexrelid JOIN pg_proc p ON p.oid = refobjid
    WHERE classid = 'pg_class'::regclass AND refclassid = 'pg_proc'::regclass AND concat(proconfig) !~ 'search_path='
  LOOP EXECUTE format('ALTER FUNCTION %s SET search_path = %s', routine, path); END LOOP;
END $$
"""
# This query finds a relation whose file is missing, or is empty although its statistics count rows. pg_amcheck would miss that,
# because it opens only tables and B-trees, and takes an empty file for an empty table.
_LOST_FILES: Final = """
SELECT format('the file of %s is %s', oid::regclass,
              CASE WHEN size IS NULL THEN 'missing' ELSE 'empty, but its statistics count rows: if it has none, ANALYZE it' END)
FROM pg_class, pg_relation_filepath(oid) path, pg_stat_file(path, true)
WHERE relpersistence = 'p' AND path IS NOT NULL AND (size IS NULL OR size = 0 AND relpages > 0 AND reltuples > 0) LIMIT 1
"""
# PostgreSQL's errors that are caused by the node, and so do not show that the backup is damaged.
_NOT_THE_BACKUP: Final = re.compile(
    r"No space left|out of memory"
    r"|could not access file|could not load library|lock timeout"  # a missing extension, or a prepared transaction's lock
)
# PostgreSQL's errors that are caused by the user's query.
_BAD_QUERY: Final = re.compile(r"syntax error|cannot execute .+ in a read-only|canceling statement")

Send = Callable[[Message], None]


class _BadQueryError(DatabaseError):
    """drill_query is invalid, writes, or takes too long, which says nothing about the backup."""


def scratch_instance(name: str, postgres: Postgres) -> tuple[Instance, dict[str, str]]:
    """Return a copy of the database `name` as the recovery code needs it, and the settings that keep it to itself."""
    rules = Path("pg_hba.conf").absolute()
    rules.write_text("local all all trust\n")
    memory_mib = int(os.environ.get(MEMORY_VARIABLE, MEMORY_MIB))  # Nodes of release 0.23 do not set the variable.
    buffers = {"shared_buffers": f"{memory_mib // 4}MB", "maintenance_work_mem": f"{memory_mib // 8}MB"}
    settings = _SETTINGS | buffers | {"hba_file": str(rules)}
    passwords = {role: secrets.token_hex(16) for role in (SUPERUSER, REPLICATOR, OWNER, API_USER)}
    kept = tuple((setting, value) for setting, value in postgres.settings if setting not in _CONNECTIONS)
    # This describes the copy to the recovery code. Its `size_mib` only determines limits on the size of the WAL.
    instance = Instance(
        name,
        replace(postgres, settings=kept),
        replica=0,
        replicas=1,
        memory_mib=memory_mib,
        size_mib=2_048,
        passwords=passwords,
        is_secured=False,
    )
    return instance, settings


def scratch_login(user: str, options: str) -> dict[str, str]:
    """Return libpq's variables for a session on the copy. `options` is the value of $PGOPTIONS."""
    # A socket's path may have only 107 bytes, so the short name of the working directory is preferred.
    host = str((Path("/proc/self/cwd") if os.path.exists("/proc/self/cwd") else Path.cwd()) / DATA)
    return {"PGHOST": host, "PGPORT": PORT, "PGUSER": user, "PGOPTIONS": options, "PGCLIENTENCODING": "UTF8"}


class _Copy:
    """A recovered data directory. Its methods raise DatabaseError."""

    def __init__(self, instance: Instance) -> None:
        self._bin = instance.bin
        self._options = "-c transaction_timeout=0" if instance.version >= _TRANSACTION_TIMEOUT_VERSION else ""

    def _login(self, user: str, options: str) -> dict[str, str]:
        return scratch_login(user, f"{options} {self._options}")

    def _sql(self, text: str, user: str = SUPERUSER, options: str = _SUPERUSER_OPTIONS) -> str:
        return run([self._bin / "psql", "-XAtqw", f"--dbname={DATABASE}", f"--command={text}"], env=self._login(user, options))

    def _check(self, program: str, *options: str) -> None:
        """Run one of PostgreSQL's checking programs. If it fails, raise DatabaseError with the beginning of its output."""
        with open("check.log", "w+", errors="replace") as output:
            login = self._login(SUPERUSER, _SUPERUSER_OPTIONS)
            if subprocess.call([self._bin / program, *options], env=login, stdout=output, stderr=output):
                output.seek(0)
                complaint = output.read(_CHECKER_CHARS_MAX)
                for trailer in ("Checksum operation", "query was"):  # statistics or SQL follow
                    complaint = complaint.partition(trailer)[0]
                complaint = complaint.replace(f"{program}: ", "")
                raise DatabaseError(f"{program} has failed: {' '.join(complaint.split())}")

    def check_relations(self) -> None:
        """Check that each relation has its file, each table is well-formed, and each B-tree has all rows of its table."""
        if lost := self._sql(_LOST_FILES):
            raise DatabaseError(lost)
        if not self._sql("SELECT name FROM pg_available_extensions WHERE name = 'amcheck'"):
            raise UnavailableError("this machine has no extension amcheck: install PostgreSQL's contrib package on every node")
        self._sql(_FIX_SEARCH_PATHS)
        self._check("pg_amcheck", "--all", "--install-missing", "--heapallindexed")

    def check_query(self, query: str) -> None:
        """Run drill_query read-only as the application. It fails if it returns no row, or the single value false, 0 or NULL."""
        options = f"-c role={OWNER} -c default_transaction_read_only=on -c statement_timeout={QUERY_S}s"
        try:
            # The constant first column distinguishes a row with NULL from no row, both of which psql prints as nothing.
            row = self._sql(f"SELECT 'row', * FROM (\n{query.strip().rstrip(';')}\n) drill_query LIMIT 1", OWNER, options)
        except UnavailableError:
            raise
        except DatabaseError as error:
            complaint = str(error).partition("ERROR: ")[2] or str(error)
            error_type = _BadQueryError if _BAD_QUERY.match(complaint) else DatabaseError
            raise error_type(f"drill_query has failed: {complaint}") from None
        if result := _FAILING_ROWS.get(row):
            raise DatabaseError(f"drill_query has returned {result}")

    def check_pages(self) -> None:
        """Check the checksum of every page, once PostgreSQL has stopped."""
        self._check("pg_checksums", "--check", str(DATA))


def drill(request: Request, archive: Archive, send: Send) -> DrillReport:
    """Recover the newest base backup with all its WAL, check the copy, and return the report. Raises DatabaseError.

    Unlike a real recovery, this does not fall back on an earlier base backup. `send` receives the progress.
    """
    began_s = time.monotonic()
    instance, settings = scratch_instance(request.name, request.postgres)
    backups = archive.backups()
    if not backups:
        raise DatabaseError("its archive has no complete base backup")
    if backups[-1].defect:
        raise DatabaseError(f"the base backup {backups[-1].id} cannot be used, because {backups[-1].defect}")
    data = DATA.absolute()
    instance = recover_from(instance, archive, backups[-1], data, 0, settings, lambda *progress: send(Message(*progress)))
    committed = last_commit()
    set_passwords(instance, data)
    copy = _Copy(instance)
    with running(instance, data, settings):
        report = DrillReport(recovery_ms=round((time.monotonic() - began_s) * 1000))
        send(Message("checking the tables and indexes"))
        copy.check_relations()
        if request.query:
            send(Message("running drill_query"))
            copy.check_query(request.query)
    send(Message("checking the pages"))
    copy.check_pages()
    return replace(report, last_commit_ms=round(committed.timestamp() * 1000) if committed else 0)


def _send(message: Message) -> None:
    with suppress(OSError):  # The output is closed if the task is being stopped.
        os.write(sys.stdout.fileno(), msgspec.json.encode(message) + b"\n")


def _require_room(needed_bytes: int) -> None:
    """Report a failure and exit unless the disk has `needed_bytes` and the reserve free. The node then kills the children."""
    free_bytes = shutil.disk_usage(".").free
    if free_bytes < needed_bytes + RESERVE_BYTES:
        need = f"{format_size(needed_bytes)} besides a reserve" if needed_bytes else "a reserve"
        where = f"node {os.environ['LOGGOS_NODE']} has {format_size(free_bytes)} free"
        error = f"there is no room for the copy: {where}, and it needs {need} of {format_size(RESERVE_BYTES)}"
        _send(Message(report=DrillReport(error)))
        os._exit(0)


def main() -> None:
    """Carry out the request on standard input."""
    os.umask(0o077)
    # PGSERVICE names a service that does not exist, so that dblink and postgres_fdw in the copy cannot connect to any server.
    os.environ.update(PORT=PORT, PORT_PATRONI="0", PGSERVICE="a drill connects to no other server")
    request = msgspec.json.decode(sys.stdin.buffer.readline(), type=Request)
    try:
        find_programs()
        _require_room(request.disk_bytes)
        _send(Message(READY))
        sys.stdin.buffer.read()
        archive = Archive(os.environ["AWS_STORAGE_BUCKET_NAME"])
        try:
            with watching(lambda: _require_room(0)):
                report = drill(request, archive, _send)
        except DatabaseError:
            # If the bucket is unreachable, this raises an error that says so. Otherwise that outage would look like damage.
            archive.last_generation()
            raise
    except DatabaseError as error:
        cause = error.cause if isinstance(error, GapError) else re.sub("^(psql|postgres) failed: .*FATAL: ", "", str(error))
        has_other_cause = isinstance(error, UnavailableError | _BadQueryError) or _NOT_THE_BACKUP.search(cause)
        report = DrillReport(cause, is_damage=not has_other_cause)
    _send(Message(report=report))


if __name__ == "__main__":
    main()
