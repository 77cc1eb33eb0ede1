"""Runs PostgreSQL on a data directory that Patroni does not have yet: to replay an archive, and for the first base backup."""

from __future__ import annotations

import logging
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from loggos.fleet.postgres.archive import SPOOL, Archive, BaseBackup, last_error
from loggos.fleet.postgres.archive_status import utc_text
from loggos.fleet.postgres.configuration import parameters
from loggos.fleet.postgres.instance import Instance
from loggos.fleet.postgres.modules import with_installed_modules
from loggos.fleet.postgres.names import SUPERUSER
from loggos.fleet.postgres.programs import DatabaseError
from loggos.fleet.postgres.rules import version_change_problem

_LOG: Final = Path("staging.log")  # in the task's working directory
_LOG_LINES: Final = 20  # of it are copied into the task's log
_TARGET_NOT_REACHED: Final = "recovery ended before configured recovery target was reached"

logger = logging.getLogger("loggos.fleet.postgres")


def recover(instance: Instance, archive: Archive, backups: Sequence[BaseBackup], directory: Path, until_ms: int) -> Instance:
    """Leave a stopped primary with the commits up to `until_ms`, or with all for 0, and return the instance with its version.

    Raises DatabaseError.
    """
    usable = [backup for backup in backups if not until_ms or backup.end_ms <= until_ms]
    if not usable:
        raise DatabaseError(f"/{archive.bucket} has no base backup from before {utc_text(until_ms)}: choose a later time")
    # The newest one may be damaged, or a deposed primary may have finished it. An earlier generation would lack commits.
    if len(usable) > 1 and usable[-2].generation == usable[-1].generation:
        try:
            return _recover_from(instance, archive, usable[-1], directory, until_ms)
        except DatabaseError as error:
            logger.warning("cannot recover from base backup %s: %s", usable.pop().id, error)
    return _recover_from(instance, archive, usable[-1], directory, until_ms)


def _recover_from(instance: Instance, archive: Archive, backup: BaseBackup, directory: Path, until_ms: int) -> Instance:
    logger.warning("recovering from /%s/%d/base/%s", archive.bucket, backup.generation, backup.id)
    _download(archive, backup, directory)
    version = int((directory / "PG_VERSION").read_text())
    if problem := version_change_problem(version, instance.postgres.version):
        raise DatabaseError(problem)
    instance = with_installed_modules(replace(instance, version=version))
    _replay(instance, directory, *archive.prepare_replay(backup.generation, directory), until_ms)
    shutil.rmtree(directory / SPOOL)
    return instance


def _replay(instance: Instance, directory: Path, command: str, newest: str, until_ms: int) -> None:
    settings = {"restore_command": command, "archive_mode": "off", "hot_standby": "off"}
    if until_ms:
        target = {"recovery_target_time": utc_text(until_ms), "recovery_target_action": "promote"}
        try:
            with running(instance, directory, settings | target):
                return
        except DatabaseError as error:
            if _TARGET_NOT_REACHED not in str(error):  # PostgreSQL recognises a target only by a later commit
                raise
    with running(instance, directory, settings):
        _require_end(newest)


def _download(archive: Archive, backup: BaseBackup, directory: Path) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    archive.download(backup, directory)
    directory.chmod(0o700)
    with suppress(FileNotFoundError):  # Patroni's own file names the paths and the standbys of the source
        (directory / "postgresql.base.conf").replace(directory / "postgresql.conf")
    for name in ("patroni.dynamic.json", "standby.signal"):
        (directory / name).unlink(missing_ok=True)
    (directory / "recovery.signal").touch()


def _require_end(newest: str) -> None:
    """Raise DatabaseError unless the replay has reached the `newest` segment. PostgreSQL takes a gap for the end."""
    log = _LOG.read_text(errors="replace")
    if f'restored log file "{newest}"' not in log:
        times = re.findall(r"last completed transaction was at log time ([-\d]+ [:\d]+)", log)
        time_option = f"--time '{times[-1]}Z'" if times else "an earlier --time"
        raise DatabaseError(
            f"the archive has a gap before the WAL segment {newest}, so later commits would be lost: "
            f"get the earlier ones with `loggos db restore` and {time_option}"
        )


@contextmanager
def running(instance: Instance, directory: Path, settings: dict[str, str]) -> Iterator[None]:
    """Run the block once PostgreSQL accepts writes, which only the superuser can make. Raises DatabaseError."""
    with tempfile.NamedTemporaryFile("w") as rules, _LOG.open("w") as log:
        rules.write(f"hostssl all {SUPERUSER} all scram-sha-256\n")
        rules.flush()
        own = {"listen_addresses": instance.server.host, "port": str(instance.server.port), "hba_file": rules.name}
        readable = {"lc_messages": "C", "log_destination": "stderr", "logging_collector": "off", "log_min_messages": "warning"}
        # A subscription must not consume changes on behalf of a directory that may still be discarded.
        quiet = {"max_logical_replication_workers": "0", "log_timezone": "UTC"}
        options = [f"--{name}={value}" for name, value in (parameters(instance) | own | readable | quiet | settings).items()]
        server = subprocess.Popen([instance.bin / "postgres", "-D", directory, *options], stdout=log, stderr=log)
        try:
            while not _is_ready(directory):
                if server.poll() is not None:
                    raise DatabaseError(f"PostgreSQL has stopped: {last_error(_LOG.read_text(errors='replace'))}")
                time.sleep(0.1)
            yield
        finally:
            server.send_signal(signal.SIGINT)
            server.wait()
            sys.stderr.writelines(_LOG.read_text(errors="replace").splitlines(keepends=True)[-_LOG_LINES:])


def _is_ready(directory: Path) -> bool:
    try:
        return (directory / "postmaster.pid").read_text().split()[-1:] == ["ready"]
    except FileNotFoundError:
        return False
