"""Checks that a PostgreSQL database's *modules*, its extensions and preloaded libraries, are installed, and creates the
extensions.

This runs with each instance. The user lists the modules in the database's configuration. A module that the user has just added
(`instance.added_modules`) must be installed, so that a mistake fails the deployment. Any other missing module must not stop a
recovery or a restart: the instance starts without it, and the database shows a warning. OWNER is the application's role.
"""

from __future__ import annotations

import logging
import os
import re
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.databases.postgres.imports.collations import REINDEX
from loggos.databases.postgres.instance.packages import module_advice
from loggos.databases.postgres.instance.programs import DatabaseError, UnavailableError, run
from loggos.fleet.managed.postgres.names import DATABASE, OWNER

if TYPE_CHECKING:
    from loggos.databases.postgres.instance.instance import Instance
    from loggos.databases.postgres.instance.server import Server
    from loggos.fleet.specs.workloads import Postgres

CREATE_S: Final = 600  # The creation of one extension times out after this long.
LOCK_S: Final = 10  # Waits for locks are limited, because a prepared transaction keeps its locks even through a recovery.
RETRY_S: Final = 15  # An extension that cannot be created is tried again at this interval.
_PRELOADS: Final = ("shared_preload_libraries", "session_preload_libraries", "local_preload_libraries")
# These extensions raise an error unless the server has loaded their library at its start. No file of an extension says so.
_LOADED_AT_START: Final = ("citus", "pg_cron", "pgaudit", "pglogical", "timescaledb")
_SUFFIXES: Final = ("", ".so", ".dylib")
# This lets the owner write to the extensions' configuration tables, such as PostGIS's spatial_ref_sys, and to their sequences,
# because loading a dump fills them. A table with row security or with a column for a role is left out: it may name the user that
# a job runs as, like the tables of pg_cron and TimescaleDB.
GRANT_CONFIGURATION: Final = f"""
SET search_path = pg_catalog;
WITH configuration AS (
    SELECT t.oid FROM pg_extension JOIN pg_class t ON t.oid = ANY(extconfig)
    WHERE NOT relrowsecurity AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = t.oid AND atttypid = 'regrole'::regtype))
SELECT format('GRANT USAGE ON SCHEMA %s TO {OWNER}', relnamespace::regnamespace),
    format('GRANT SELECT, UPDATE%s ON %s TO {OWNER}', CASE relkind WHEN 'S' THEN '' ELSE ', INSERT, DELETE' END, oid::regclass)
FROM pg_class WHERE NOT has_table_privilege('{OWNER}', oid, 'UPDATE') AND (oid IN (TABLE configuration) OR relkind = 'S'
    AND oid IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND refobjid IN (TABLE configuration))) \\gexec
"""
# pglogical looks into its schema whenever any object is dropped, with the rights of the session. So every role needs that schema.
# Its functions show passwords and act as the superuser, and are guarded only by the schema, so they are closed first.
_ALLOW_DROPS: Final = """
SELECT 'REVOKE ALL ON ALL FUNCTIONS IN SCHEMA pglogical FROM PUBLIC', 'GRANT USAGE ON SCHEMA pglogical TO PUBLIC'
FROM pg_extension WHERE extname = 'pglogical' \\gexec
"""
# This prepares the session for CREATE EXTENSION. PostGIS's topology and geocoder (tiger) append their schemas to the search_path
# with which the session began, and store the result for the database. So psql reconnects without the administrator's path, which
# is pg_catalog. The query repairs a database in which the administrator's path was stored that way.
_PREPARE: Final = f"""
\\connect -reuse-previous=on "options='--role=none --local_preload_libraries= --statement_timeout=0'"
SET search_path = pg_catalog; SET lock_timeout = '{LOCK_S}s'; SET default_transaction_read_only = off;
SELECT 'ALTER DATABASE {DATABASE} SET ' || replace(entry, 'pg_catalog', '"$user", public')
FROM pg_db_role_setting JOIN pg_database ON oid = setdatabase, unnest(setconfig) entry
WHERE datname = '{DATABASE}' AND setrole = 0 AND entry ~ '^search_path=pg_catalog(, (topology|tiger))+$' \\gexec
SET search_path = public;
"""
# Another version of ICU, as after a restore onto a later operating system, may sort differently. Indexes in the former order then
# miss rows, so they are rebuilt. Queries wait for that, which is better than a wrong answer. Version 14 has no such databases.
_FOLLOW_ICU: Final = f"""
SELECT coalesce(to_jsonb(d) ->> 'datlocprovider' = 'i', false) AS has_icu FROM pg_database d WHERE datname = '{DATABASE}' \\gset
\\if :has_icu
SELECT datcollversion IS DISTINCT FROM pg_database_collation_actual_version(oid) AS is_stale FROM pg_database
WHERE datname = '{DATABASE}' \\gset
\\if :is_stale
{REINDEX}ALTER DATABASE {DATABASE} REFRESH COLLATION VERSION;
\\endif
\\endif
"""
REINDEX_S: Final = 12 * 3_600  # as long as a restore may take

logger = logging.getLogger("loggos.postgres")


def _listed(value: str) -> list[str]:
    """Return the items of a setting's comma-separated list. A comma within double quotes separates nothing."""
    return [name.strip() for name in re.findall(r'(?:"[^"]*"|[^,])+', value) if name.strip()]


def _libraries(postgres: Postgres) -> list[tuple[str, str]]:
    """Return the preloaded libraries, each as the setting that lists it and its name."""
    return [(setting, name) for setting, value in postgres.settings if setting in _PRELOADS for name in _listed(value)]


def modules_of(postgres: Postgres) -> tuple[str, ...]:
    """Return the names of a database's extensions and preloaded libraries."""
    return (*postgres.extensions, *(name for _, name in _libraries(postgres)))


def library_names(postgres: Postgres, settings: Sequence[str] = _PRELOADS) -> set[str]:
    """Return the libraries that these settings preload, without their folders and suffixes."""
    return {Path(name.strip('"')).stem for setting, name in _libraries(postgres) if setting in settings}


def not_preloaded(postgres: Postgres) -> list[str]:
    """Return the modules that work only if shared_preload_libraries lists them, which it does not."""
    shared = library_names(postgres, ["shared_preload_libraries"])
    wanted = {*postgres.extensions, *library_names(postgres)}
    return [name for name in _LOADED_AT_START if name in wanted - shared]


def missing_modules(programs: Path, postgres: Postgres) -> tuple[list[str], list[tuple[str, str]]]:
    """Return the names of the extensions that are not installed, and the missing libraries as pairs of a setting and a name.

    `programs` is the folder of PostgreSQL's programs. If it has no pg_config, nothing is checked, and PostgreSQL itself reports a
    missing module later.
    """
    if not modules_of(postgres) or not (programs / "pg_config").exists():
        return [], []
    shared, libdir = run([programs / "pg_config", "--sharedir", "--pkglibdir"]).splitlines()
    settings = dict(postgres.settings)
    # With extension_control_path, extensions may be in other folders, so they are not checked.
    checked = () if "extension_control_path" in settings else postgres.extensions
    extensions = [name for name in checked if not Path(shared, f"extension/{name}.control").exists()]
    path = settings.get("dynamic_library_path", "$libdir")
    libraries = [(setting, name) for setting, name in _libraries(postgres) if not _is_installed(setting, name, path, libdir)]
    return extensions, libraries


def installed_libraries(programs: Path, names: Sequence[str]) -> list[str]:
    """Return those of the libraries that are in PostgreSQL's own folder, or none if there is no pg_config to name it."""
    if not (programs / "pg_config").exists():
        return []
    libdir = run([programs / "pg_config", "--pkglibdir"])
    return [name for name in names if _is_installed("shared_preload_libraries", name, "$libdir", libdir)]


def _is_installed(setting: str, name: str, search_path: str, libdir: str) -> bool:
    """Return whether PostgreSQL finds a library, by the rules of "Dynamic Loading" in its manual."""
    name = name.strip('"')
    folders = ["$libdir/plugins"] if setting == "local_preload_libraries" else search_path.split(":")
    files = [name] if "/" in name else [f"{folder}/{name}" for folder in folders]
    # A relative path is within the data directory, which may not have been recovered yet. So it counts as installed.
    if "/" in name and not name.startswith(("/", "$")):
        return True
    return any(os.path.isfile(file.replace("$libdir", libdir, 1) + suffix) for file in files for suffix in _SUFFIXES)


def with_installed_modules(instance: Instance) -> Instance:
    """Return the instance without the libraries that its machine lacks. Raises DatabaseError if it lacks an added module."""
    extensions, libraries = missing_modules(instance.bin, instance.postgres)
    names = (*extensions, *(name for _, name in libraries))
    for name in names:
        reason = f'this machine\'s PostgreSQL has no extension "{name}": {module_advice(names, instance.version)}'
        if name in instance.added_modules:
            raise UnavailableError(reason)
        logger.warning("%s", reason)
    settings = dict(instance.postgres.settings)
    for setting, name in libraries:
        settings[setting] = ",".join(each for each in _listed(settings[setting]) if each != name)
    missing = tuple(dict.fromkeys((*instance.missing_modules, *names)))
    return replace(instance, postgres=replace(instance.postgres, settings=tuple(settings.items())), missing_modules=missing)


def create_extensions(server: Server, names: Sequence[str]) -> dict[str, str]:
    """Create the missing extensions, each by itself, and return PostgreSQL's error for each one that has failed."""
    failures = {}
    for name in names:
        try:
            create = f'CREATE EXTENSION IF NOT EXISTS "{name}" CASCADE;'
            server.sql(f"{_PREPARE}{create}\n{GRANT_CONFIGURATION}{_ALLOW_DROPS}", CREATE_S)
        except DatabaseError as error:
            failures[name] = str(error).rpartition("ERROR: ")[2].removesuffix(".")
    return failures


def follow_icu(server: Server) -> list[str]:
    """Rebuild the indexes on text if this machine's ICU is not the one that built them. Return a warning if that fails."""
    try:
        server.sql(_FOLLOW_ICU, REINDEX_S)
    except DatabaseError as error:
        reason = str(error).rpartition("ERROR: ")[2].removesuffix(".")
        return [f"The indexes on text cannot be checked or rebuilt for this machine's ICU, so queries may miss rows: {reason}."]
    return []


def module_warnings(instance: Instance, failures: dict[str, str]) -> list[str]:
    """Return a sentence for each module that the instance runs without. `failures` are those of `create_extensions`."""
    install = module_advice(instance.missing_modules, instance.version)
    restart = f"{install[:1].upper()}{install[1:]}. Then run `loggos fleet restart {instance.name}`."
    retry = "Remove the cause, or remove it from `extensions`."
    failed = {name: f'The extension "{name}" cannot be created: {reason}. {retry}' for name, reason in failures.items()}
    missing = {name: f'The extension "{name}" is not installed. {restart}' for name in instance.missing_modules}
    return list((failed | missing).values())


class Extensions:
    """Creates a primary's extensions until all exist, adapts its indexes to ICU, and publishes its warnings when they change."""

    def __init__(self, instance: Instance, publish: Callable[[list[str]], None]) -> None:
        self._instance = instance
        self._publish = publish
        self._pending = instance.postgres.extensions
        self._published: list[str] | None = None
        self._index_warnings: list[str] = []
        self._due_s = 0.0
        self._worker = threading.Thread()

    def check(self, *, is_primary: bool) -> None:
        """Start an attempt if one is due. It runs in a thread, since SQL may wait for a standby, and publishing for a quorum."""
        if not is_primary:
            self._published = None
            return
        has_work = bool(self._pending or self._index_warnings) or self._published is None
        if has_work and time.monotonic() >= self._due_s and not self._worker.is_alive():
            self._due_s = time.monotonic() + RETRY_S
            self._worker = threading.Thread(target=self._create, daemon=True)
            self._worker.start()

    def _create(self) -> None:
        """Create the pending extensions, publish the warnings if they have changed, and keep the failed extensions pending."""
        from kazoo.exceptions import KazooException

        failures = create_extensions(self._instance.server, self._pending)
        self._index_warnings = follow_icu(self._instance.server)
        warnings = module_warnings(self._instance, failures) + self._index_warnings
        with suppress(KazooException):  # If publishing fails, the next attempt repeats it.
            if warnings != self._published:
                for warning in warnings:
                    logger.warning("%s", warning)
                self._publish(warnings)
                self._published = warnings
            self._pending = tuple(failures)
