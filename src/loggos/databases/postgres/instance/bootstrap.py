"""Creates a generation's first data directory, which Patroni adopts.

A recovery or an upgrade begins the next generation, and it is *founded* once it may have accepted commits (generations.py). One
replica fills the first data directory, by initdb or from an archive, and Patroni clones the others from it. The directory is
prepared under the name `staging`, and is renamed into place only when it is complete. A volume's *label* is a file with the
number of its generation.

This code runs before Patroni starts, in the launcher: the main process of an instance. A generation's *holders* are the volumes
that may have its data. A *copy* is a database that `loggos db restore` creates from the archive of another. *Modules* are
extensions and preloaded libraries. An instance's `added_modules` are those that the database has not run with yet, and a start
fails without them. A recovery clears that list, so that a missing module cannot prevent it.
"""

from __future__ import annotations

import logging
import os
import shutil
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.databases.postgres.access.logins import verifier
from loggos.databases.postgres.access.roles import reconcile, reconcile_internal
from loggos.databases.postgres.archive.archive import Archive
from loggos.databases.postgres.archive.base_backups import status_of
from loggos.databases.postgres.archive.recovery import recover, running
from loggos.databases.postgres.archive.recovery_plan import plan_recovery
from loggos.databases.postgres.instance.configuration import tunable_settings
from loggos.databases.postgres.instance.copies import suspend_activities
from loggos.databases.postgres.instance.generation_record import Generation
from loggos.databases.postgres.instance.generations import Generations
from loggos.databases.postgres.instance.instance import Instance
from loggos.databases.postgres.instance.modules import create_extensions, module_warnings, modules_of, with_installed_modules
from loggos.databases.postgres.instance.postmaster import hastening_backup
from loggos.databases.postgres.instance.programs import DatabaseError, run
from loggos.fleet.managed.archive_status import STATUS_ZNODE, utc_text
from loggos.fleet.managed.postgres.names import (
    DATABASE,
    OWNER,
    REPLICATOR,
    SUPERUSER,
    SUSPENDED_ZNODE,
    WARNINGS_ZNODE,
    archive_bucket,
)

if TYPE_CHECKING:
    from kazoo.client import KazooClient

# This locale sorts by code point, so an index stays valid on a standby with another C library.
_LOCALE: Final = ("--locale=C", f"--lc-ctype={'en_US' if sys.platform == 'darwin' else 'C'}.UTF-8", "--encoding=UTF8")

logger = logging.getLogger("loggos.postgres")


def ensure_data(instance: Instance, zookeeper: KazooClient, publish: Callable[[str, object], None]) -> Instance:
    """Prepare the instance's volume so that Patroni can start, and return the instance with its generation as `scope`.

    There are three cases: the volume already has data; it stays empty, and Patroni will clone the primary; or this instance
    creates the generation's first data. `publish` writes a value to a znode of the database. Raises DatabaseError.
    """
    generations = Generations(zookeeper, instance)
    label = instance.volume / "generation"
    if any(instance.data.glob("*")):
        # `hold` registers this volume as a holder, and returns False if a later generation has begun.
        if not generations.hold(int(label.read_text())):
            remedy = f"delete it with `loggos volume rm {instance.name}/{instance.replica} --start-empty`"
            raise DatabaseError(f"the database was recovered without this volume: {remedy}")
        # A database's first deployment may be a recovery that was interrupted, so it requires no module.
        added = () if instance.is_first_rollout else instance.added_modules
        return replace(instance, scope=label.read_text(), added_modules=added)
    archive = Archive(archive_bucket(instance.name))
    # This waits until there is a primary to clone, or until this volume is the only holder of the next generation.
    generation = generations.enter(archive.last_generation, is_copy=bool(instance.postgres.restore_from))
    instance = replace(instance, scope=str(generation.number))
    write_label(instance, generation.number)
    staging = instance.volume / "staging"
    shutil.rmtree(staging, ignore_errors=True)
    if generation.holders != (instance.volume_id,):  # another replica has the data, or creates it
        is_recovered = generation.number > 1 or instance.postgres.restore_from
        return replace(instance, added_modules=()) if is_recovered else instance
    instance = _fill(instance, generation, archive, staging)
    if generation.founded:
        # The generations in between were interrupted before they were founded, so no restore may use their base backups.
        archive.abandon(range(generation.founded + 1, generation.number))
    elif generation.is_copy:
        _suspend(instance, staging, publish)
    with ThreadPoolExecutor() as threads:
        # initdb has left its files unsynced. The server syncs those that it changes meanwhile.
        syncing = threads.submit(run, [instance.bin / "initdb", "--sync-only", staging])
        failures = first_backup(instance, archive, staging)
        syncing.result()
    if not zookeeper.retry(generations.hold, generation.number):
        raise DatabaseError("another replica has created the database meanwhile")
    staging.rename(instance.data)
    _sync(instance.volume)
    publish(WARNINGS_ZNODE, module_warnings(instance, failures))
    publish(STATUS_ZNODE, status_of(archive.backups(generation.number)))
    return instance


def first_backup(instance: Instance, archive: Archive, directory: Path) -> dict[str, str]:
    """Set the passwords, roles and extensions in a stopped data directory, and take the generation's first base backup.

    The backup precedes the first commit, so that every generation with commits can be recovered. Return the error of each
    extension that could not be created. Raises DatabaseError if such an extension is among the `added_modules`.
    """
    with archive.loading_backup(int(instance.scope), instance.server.libpq("postgres")) as back_up:
        set_passwords(instance, directory)
        logger.warning("taking the first base backup of generation %d", int(instance.scope))
        with running(instance, directory, {}):
            # Recovered data has the logins of an earlier time, or of another database.
            reconcile(instance.server, instance.logins)
            reconcile_internal(partial(instance.server.sql, database="postgres"), instance.logins.internal)
            # This needs a running server. In single-user mode, an extension would get a system OID, and pg_dump would omit it.
            failures = create_extensions(instance.server, instance.postgres.extensions)
            if required := {name: reason for name, reason in failures.items() if name in instance.added_modules}:
                raise DatabaseError(module_warnings(instance, required)[0])
            with hastening_backup(directory):
                back_up()
    return failures


def write_label(instance: Instance, generation: int) -> None:
    """Record to which generation the volume's data belongs. Earlier renames in the volume become durable first."""
    partial = instance.volume / "generation.partial"
    partial.write_text(str(generation))
    _sync(partial, instance.volume)
    partial.replace(instance.volume / "generation")
    _sync(instance.volume)


def _fill(instance: Instance, generation: Generation, archive: Archive, directory: Path) -> Instance:
    """Fill `directory` from the database's own archive or, for a copy, from its source's. Return the updated instance.

    initdb runs only for a database that has never had any data. Raises DatabaseError if there was data that cannot be recovered.
    """
    postgres = instance.postgres
    with archive.contents() as contents:
        plan = plan_recovery(contents, generation.founded)
    if plan.backups:
        return recover(replace(instance, added_modules=()), archive, plan, directory, until_ms=0)
    if postgres.restore_from and not generation.founded:
        return _restore_source(replace(instance, added_modules=()), directory)
    if generation.founded:
        raise DatabaseError(
            f"no volume has the data, and /{archive.bucket}/{generation.founded} has no base backup: bring that folder back "
            "with `loggos restore --path`, or start empty after `loggos db delete-archive`"
        )
    if generation.is_copy:
        raise DatabaseError("a fleet file was applied before this copy was complete: run `loggos db restore` again")
    instance = checked(replace(instance, added_modules=modules_of(instance.postgres)))
    initialize(instance, directory)
    return instance


def _restore_source(instance: Instance, directory: Path) -> Instance:
    """Recover a copy from the archive of the database that `restore_from` names. Raises DatabaseError."""
    source = Archive(archive_bucket(instance.postgres.restore_from))
    until_ms = instance.postgres.restore_ms
    with source.contents() as contents:
        plan = plan_recovery(contents, instance.source_generation, until_ms)
    if plan.backups:
        return recover(instance, source, plan, directory, until_ms)
    if until_ms:
        raise DatabaseError(f"/{source.bucket} has no base backup from before {utc_text(until_ms)}: choose a later time")
    raise DatabaseError(f"/{source.bucket} has no base backup that leads to its last commit: give an earlier --time")


def _suspend(instance: Instance, directory: Path, publish: Callable[[str, object], None]) -> None:
    """Turn off a copy's subscriptions and scheduled jobs, so that it does not act in its original's place.

    This precedes the first base backup, so that they stay off after any recovery of the copy.
    """
    set_passwords(instance, directory)
    with running(instance, directory, {}):
        notices = suspend_activities(instance.server, instance.name)
    if notices:  # An empty list must not replace the notices that an interrupted attempt has published.
        publish(SUSPENDED_ZNODE, notices)


def checked(instance: Instance) -> Instance:
    """Validate the instance's settings, and return the instance without the libraries that this machine lacks.

    The major version must be known. `postgres -C` rejects a bad setting, which Patroni would drop with only a warning. Raises
    DatabaseError.
    """
    options = [f"--{name}={value}" for name, value in tunable_settings(instance).items()]
    run([instance.bin / "postgres", "-C", "port", "-D", ".", f"--config_file={os.devnull}", *options])
    return with_installed_modules(instance)


def _sync(*paths: Path) -> None:
    for path in paths:
        descriptor = os.open(path, os.O_RDONLY)
        os.fsync(descriptor)
        os.close(descriptor)


def initdb(programs: Path, directory: Path, *options: str) -> None:
    """Run initdb with the locale and the checksums that all databases share, since pg_upgrade needs them to match.

    `programs` is the folder with PostgreSQL's programs. Raises DatabaseError.
    """
    run([programs / "initdb", f"--username={SUPERUSER}", "--auth=reject", "--data-checksums", *_LOCALE, *options, directory])


def initialize(instance: Instance, directory: Path) -> None:
    """Run initdb, and create the roles and the application's database. The caller syncs the files. Raises DatabaseError."""
    initdb(instance.bin, directory, "--no-sync")
    roles = f"CREATE ROLE {REPLICATOR} LOGIN REPLICATION;\nCREATE ROLE {OWNER} LOGIN;\n"
    # The server's TCP timeout is meant for frozen standbys, but would also disconnect a client that pauses while it reads.
    roles += f"ALTER ROLE {OWNER} SET tcp_user_timeout = 0;\n"
    _run_offline(instance, directory, "postgres", f"{roles}CREATE DATABASE {DATABASE} OWNER {OWNER};\n")


def set_passwords(instance: Instance, directory: Path) -> None:
    """Give the roles in a stopped data directory this database's passwords. Raises DatabaseError."""
    passwords = instance.passwords | instance.logins.internal
    login = "LOGIN VALID UNTIL 'infinity' CONNECTION LIMIT -1"
    lines = (f"ALTER ROLE {role} {login} PASSWORD '{verifier(passwords[role])}';\n" for role in (SUPERUSER, REPLICATOR, OWNER))
    _run_offline(instance, directory, "postgres", "".join(lines))


def _run_offline(instance: Instance, directory: Path, database: str, lines: str) -> None:
    """Run statements on stopped data. This uses single-user mode, which needs no rule in pg_hba.conf."""
    libraries = dict(instance.postgres.settings).get("shared_preload_libraries", "")
    options = ["--exit_on_error=on", "--synchronous_commit=local", f"--shared_preload_libraries={libraries}"]
    options += [f"--{name}={value}" for name, value in instance.postgres.settings if name == "max_prepared_transactions"]
    # The statements contain password verifiers, which must not be logged.
    quiet = ["--log_min_error_statement=panic", "--log_statement=none", "--log_checkpoints=off"]
    run([instance.bin / "postgres", "--single", "-D", directory, *options, *quiet, database], lines)
