"""Loads a copy into the SQL database INCOMING of the target's primary, and exchanges that with the application's database.

The target keeps serving until the exchange, which is one transaction. Everything that comes from the source runs as OWNER, the
application's role, because an index or a constraint can call any function that the source or the masking script has defined.

One connection holds the copy's lock from the start, and also commits the exchange. A restart or a fail-over of the target, which
may lose a part of the load, closes that connection. So an incomplete load is never exchanged.
"""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from loggos.base.retrying import poll
from loggos.databases.postgres.access.privileges import GRANT_MISSING
from loggos.databases.postgres.copying.connection import NO_TIMEOUTS, Connection, SqlError
from loggos.databases.postgres.copying.job import Job
from loggos.databases.postgres.copying.leftovers import DROPS, INCOMING, REPLACED, TRY_LOCK
from loggos.databases.postgres.copying.scratch import Layout
from loggos.databases.postgres.health.statements import MAY_STOP_TRACKING, TRACK
from loggos.databases.postgres.instance.modules import CREATE_S, GRANT_CONFIGURATION, create_extensions
from loggos.databases.postgres.instance.programs import DatabaseError, find_programs, run
from loggos.databases.postgres.instance.server import Server
from loggos.fleet.managed.postgres.names import DATABASE, OWNER, SUPERUSER, authority_file

INDEX_JOBS: Final = 2  # Each job takes maintenance_work_mem of the target, and one of its connections.
_END_SESSIONS_S: Final = 0.1  # The exchange ends the sessions on both databases at this interval, until it has committed.
_PIPE_BYTES: Final = 1 << 20  # the most that Linux gives an ordinary user
_SCHEMA_FILE: Final = "schema.dump"
_LIST_FILE: Final = Path("schema.list")
_DUMP: Final = ("--format=custom", "--compress=0", "--no-privileges", "--no-subscriptions", "--no-security-labels")
_RESTORE: Final = ("--exit-on-error", "--no-owner", "--no-tablespaces", f"--dbname={INCOMING}")
# Lines of `pg_restore --list`. Only the owner of an extension or a schema may comment on it.
_SCHEMA_ENTRY: Final = re.compile(r"\d+; \d+ \d+ SCHEMA ")
_FOREIGN_COMMENT: Final = re.compile(r"\d+; \d+ \d+ COMMENT - (EXTENSION |SCHEMA public )")
_CRON: Final = "pg_cron"  # It can be created only in the database that its settings name, and so only after the exchange.
_CRON_RESTART_S: Final = 3  # PostgreSQL starts its scheduler again after 1 s, unless that has exited without an error.
_HAS_SCHEDULER: Final = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'pg_cron launcher')"
# A remedy for each thing that keeps the application's database from being renamed or dropped. DROP DATABASE waits for an answer
# from every process, which the supervisor of pglogical 2.4.2 never gives.
_OBSTACLES: Final = f"""
SELECT format('commit or roll back the prepared transaction %L', gid) FROM pg_prepared_xacts WHERE database = '{DATABASE}'
UNION ALL SELECT format('drop the replication slot %I', slot_name) FROM pg_replication_slots WHERE database = '{DATABASE}'
UNION ALL SELECT format('drop the subscription %I', subname) FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
WHERE datname = '{DATABASE}'
UNION ALL SELECT 'remove pglogical from shared_preload_libraries' WHERE current_setting('shared_preload_libraries') ~ 'pglogical'
"""
_TRUSTED: Final = """
SELECT name FROM pg_available_extensions JOIN pg_available_extension_versions USING (name)
WHERE version = default_version AND (trusted OR NOT superuser)
"""
# PostgreSQL has no statement that copies the settings of a database. `role` is left out, since the copy has no grants for it.
_KEEP_SETTINGS: Final = f"""
INSERT INTO pg_db_role_setting SELECT incoming.oid, setrole, array_agg(entry)
FROM pg_db_role_setting JOIN pg_database present ON present.oid = setdatabase, unnest(setconfig) entry, pg_database incoming
WHERE present.datname = '{DATABASE}' AND incoming.datname = '{INCOMING}' AND entry !~ '^role=' GROUP BY incoming.oid, setrole
"""
# A bare ANALYZE would log a warning for each catalog that the owner may not analyze. A partitioned table includes its partitions.
_TABLES: Final = f"""
SELECT oid::regclass::text FROM pg_class WHERE relowner = '{OWNER}'::regrole AND relkind IN ('r', 'm', 'p') AND NOT relispartition
"""
# The tables from 16 MiB whose columns have the same binary form in every database, each with its stored columns. That excludes
# types of extensions and users, and those that name an object by its OID. A name is always quoted, as pg_dump's patterns need.
_LARGE_TABLES: Final = """
SELECT '"' || replace(nspname, '"', '""') || '"."' || replace(relname, '"', '""') || '"',
       string_agg(quote_ident(attname), ', ' ORDER BY attnum)
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    JOIN pg_attribute ON attrelid = c.oid JOIN pg_type t ON t.oid = atttypid
WHERE c.oid >= 16384 AND relkind = 'r' AND relpersistence = 'p' AND attnum > 0 AND attgenerated = ''
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'e')
GROUP BY c.oid, nspname, relname
HAVING pg_table_size(c.oid) >= 16 << 20 AND bool_and(t.oid < 10000 AND typtype <> 'c' AND typname !~ '^_?(reg|aclitem|pg_|xml)')
"""
_END_SESSIONS: Final = f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname IN ('{DATABASE}', '{INCOMING}')"
_RENAME: Final = f"ALTER DATABASE {DATABASE} RENAME TO {REPLACED}; ALTER DATABASE {INCOMING} RENAME TO {DATABASE}"


class UnknownOutcomeError(DatabaseError):
    """The connection was lost while the exchange committed."""


@contextmanager
def claimed(job: Job) -> Iterator[Target]:
    """Yield the target, which no other copy can use during the block. Afterwards delete what is left. Raises DatabaseError."""
    url = urlsplit(os.environ["DATABASE_URL"])
    authority = os.path.join(os.environ["LOGGOS_SECRETS"], authority_file(job.target))
    server = Server(url.hostname or "", url.port or 0, 0, authority, {SUPERUSER: job.superuser_password})
    with Connection(server.libpq("postgres")) as superuser:
        if not superuser.value(TRY_LOCK):
            raise DatabaseError(f"another copy into {job.target} is under way: wait until it has ended")
        target = Target(job, server, superuser, {"PGUSER": url.username or "", "PGPASSWORD": url.password or ""})
        try:
            target.check()
            target.drop_leftovers()
            yield target
        finally:
            with suppress(DatabaseError):  # The target's node deletes them otherwise.
                target.drop_leftovers()


class Target:
    """The target's primary. `superuser` holds the copy's lock. The methods raise DatabaseError."""

    def __init__(self, job: Job, server: Server, superuser: Connection, owner: Mapping[str, str]) -> None:
        self._job = job
        self._server = server
        self._superuser = superuser
        self._bin = find_programs(superuser.version)  # The target's version of pg_dump can read every earlier one.
        # The exchange waits for the standby, and thereby for all earlier commits.
        options = f"-c role={OWNER} -c search_path=pg_catalog -c synchronous_commit=off -c statement_timeout=0"
        self._owner = server.libpq("postgres") | dict(owner) | {"PGOPTIONS": options}
        if run([self._bin / "psql", "-XAtqw", "--set=ON_ERROR_STOP=1"], MAY_STOP_TRACKING, self._owner) == "t":
            options += f" -c {TRACK}=none"  # The load would displace the application's slowest statements.
        self._owner |= {"PGOPTIONS": options, "PGDATABASE": INCOMING}

    def check(self) -> None:
        """Raise DatabaseError if the application's database cannot be replaced."""
        if obstacles := self._superuser.column(_OBSTACLES):
            raise DatabaseError(f"in {self._job.target}, first {'; '.join(obstacles)}")

    def drop_leftovers(self) -> None:
        """Delete the SQL databases of this copy, or of an earlier one."""
        for statement in DROPS:
            self._superuser.rows(statement)

    def untrusted_extensions(self, layout: Layout) -> set[str]:
        """Return the source's extensions that only the superuser can create. The target must declare them, or have them."""
        untrusted = layout.extensions.keys() - self._superuser.column(_TRUSTED)
        present = self._server.sql("SELECT extname FROM pg_extension").splitlines()
        if missing := sorted(untrusted.difference(present, self._job.extensions)):
            remedy = "add them to its `extensions` in the fleet file, and apply that"
            raise DatabaseError(f"{self._job.target} lacks extensions of {self._job.source} ({', '.join(missing)}): {remedy}")
        return untrusted

    def load_schema(self, source: Mapping[str, str], layout: Layout) -> None:
        """Create INCOMING with the empty tables of the server that libpq's variables `source` name."""
        by_superuser = self.untrusted_extensions(layout) | set(self._job.extensions)
        run([self._bin / "pg_dump", *_DUMP, "--section=pre-data", "--section=post-data", f"--file={_SCHEMA_FILE}"], env=source)
        options = dict(layout.options)
        if options["LOCALE_PROVIDER"] == "libc":  # Version 14 lacks the option, and this is its default.
            del options["LOCALE_PROVIDER"]
        clauses = " ".join(f"{name} %s" for name in options)
        self._superuser.rows(f"CREATE DATABASE {INCOMING} OWNER {OWNER} TEMPLATE template0 {clauses}", *options.values())
        self._superuser.rows(_KEEP_SETTINGS)
        entries = run([self._bin / "pg_restore", "--list", _SCHEMA_FILE]).split("\n")
        # The extensions need their schemas, and all other objects may need the extensions.
        self._restore("--section=pre-data", entries=list(filter(_SCHEMA_ENTRY.match, entries)))
        with Connection(self._server.libpq(INCOMING)) as superuser, Connection(self._owner) as owner:
            for name, schema in layout.extensions.items():
                creator = superuser if name in by_superuser else owner
                creator.rows(creator.value("SELECT format('CREATE EXTENSION %%I SCHEMA %%I', %s, %s)", name, schema))
            if layout.search_path is not None:
                owner.rows("SELECT set_config('search_path', %s, false)", layout.search_path)
                owner.rows(f"ALTER DATABASE {INCOMING} SET search_path FROM CURRENT")
        self._server.sql(GRANT_CONFIGURATION, CREATE_S, INCOMING)
        others = [entry for entry in entries if not _SCHEMA_ENTRY.match(entry) and not _FOREIGN_COMMENT.match(entry)]
        self._restore("--section=pre-data", entries=others)

    def load_rows(self, source: Mapping[str, str]) -> None:
        """Stream the rows, the sequences' values and the large objects from that server into INCOMING."""
        with Connection(source) as owner:
            large = owner.rows(_LARGE_TABLES)
        psql: tuple[str | Path, ...] = (self._bin / "psql", "-Xqw", "--set=ON_ERROR_STOP=1", "--single-transaction")
        psql += ("-c", f"DO $$BEGIN {NO_TIMEOUTS.replace('SELECT', 'PERFORM')}; END$$", "-c", "SET client_encoding = 'UTF8'")
        for table, columns in large:
            # Rows that are not frozen would be written again by their first reader, and would enter the WAL a second time.
            load = ("-c", f"TRUNCATE ONLY {table}", "-c", f"COPY {table} ({columns}) FROM STDIN (FORMAT binary, FREEZE)")
            self._pipe([*psql, "-c", f"COPY {table} ({columns}) TO STDOUT (FORMAT binary)"], source, [*psql, *load])
        excluded = (f"--exclude-table-data={table}" for table, _ in large)
        self._pipe([self._bin / "pg_dump", *_DUMP, "--section=data", *excluded], source, [self._bin / "pg_restore", *_RESTORE])

    def _pipe(self, reader: Sequence[str | Path], source: Mapping[str, str], writer: Sequence[str | Path]) -> None:
        """Pass the output of a program that reads `source` to one that writes to INCOMING."""
        with (
            tempfile.TemporaryFile() as errors,
            subprocess.Popen(reader, env=source, stdout=subprocess.PIPE, stderr=errors, pipesize=_PIPE_BYTES) as dump,
        ):
            assert dump.stdout is not None
            loaded = subprocess.run(writer, env=self._owner, stdin=dump.stdout, capture_output=True, check=False)
            dump.stdout.close()
            if dump.wait() or loaded.returncode:
                errors.seek(0)
                complaints = " ".join((errors.read() + loaded.stderr).decode(errors="replace").split())
                raise DatabaseError(f"the rows cannot be loaded: {complaints or 'a program that copies them was killed'}")

    def complete(self, progress: Callable[[str], None]) -> int:
        """Add the indexes, constraints, materialized views, statistics and grants to INCOMING, and return its size in bytes."""
        progress("building the indexes")
        self._restore("--section=post-data", f"--jobs={INDEX_JOBS}")
        progress("analyzing")
        with Connection(self._owner) as owner:
            for table in owner.column(_TABLES):
                owner.rows(f"ANALYZE {table}")
        with Connection(self._server.libpq(INCOMING)) as superuser:
            superuser.rows("SET search_path = public")
            for name in self._job.extensions:
                if name != _CRON:
                    superuser.rows(f'CREATE EXTENSION IF NOT EXISTS "{name}" CASCADE')
        self._server.sql(GRANT_CONFIGURATION + GRANT_MISSING, CREATE_S, INCOMING)
        return int(self._superuser.value("SELECT pg_database_size(%s)", INCOMING))

    def exchange(self) -> None:
        """Give INCOMING the name of the application's database, and close the connections to both."""
        self.check()
        self._superuser.rows("BEGIN; SET LOCAL synchronous_commit = on")
        try:
            # A rename keeps further clients out, and waits up to 5 s for the connected ones to leave.
            with self._ending_sessions():
                self._superuser.rows(_RENAME)
        except BaseException:
            with suppress(SqlError):
                self._superuser.rows("ROLLBACK")
            raise
        try:
            self._superuser.rows("COMMIT")
        except SqlError as error:
            raise UnknownOutcomeError(f"the connection was lost during the last step: {error}") from None

    def resume_cron(self) -> list[str]:
        """After the exchange, create pg_cron if the fleet file lists it. Return a warning if it does not work."""
        if _CRON not in self._job.extensions:
            return []
        is_working = False
        with suppress(DatabaseError):
            is_created = not create_extensions(self._server, [_CRON])
            is_working = is_created and poll(lambda: self._superuser.value(_HAS_SCHEDULER), _CRON_RESTART_S, pause_s=0.2)
        return [] if is_working else [f"pg_cron runs no jobs until you run `loggos fleet restart {self._job.target}`"]

    def _restore(self, *options: str, entries: list[str] | None = None) -> None:
        """Load a part of the schema's dump: all that `options` select, or only these `entries` of its list."""
        if entries is not None:
            _LIST_FILE.write_text("".join(f"{entry}\n" for entry in entries))
            options = (*options, f"--use-list={_LIST_FILE}")
        run([self._bin / "pg_restore", *_RESTORE, *options, _SCHEMA_FILE], env=self._owner)

    @contextmanager
    def _ending_sessions(self) -> Iterator[None]:
        done = threading.Event()

        def repeat(superuser: Connection) -> None:
            with suppress(SqlError):  # The rename then fails, and names the sessions that are left.
                while not done.wait(_END_SESSIONS_S):
                    superuser.rows(_END_SESSIONS)

        with Connection(self._server.libpq("postgres")) as superuser:
            thread = threading.Thread(target=repeat, args=(superuser,), daemon=True)
            thread.start()
            try:
                yield
            finally:
                done.set()
                thread.join()
