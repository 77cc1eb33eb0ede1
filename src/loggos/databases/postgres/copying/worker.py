"""The main process of the task that carries out `loggos db copy`.

It recovers the source from its archive into a scratch server, masks the data there (scratch.py), and loads a dump of the result
into the target (target.py). Unmasked data thus exists only in this task's directory, which the node deletes when the task ends.
Only live rows reach the target: no dead rows, WAL, statistics, roles or passwords of the source.

The task may be killed at any moment. The target changes in one transaction, and its node deletes the rest (leftovers.py).
"""

from __future__ import annotations

import hashlib
import io
import os
import shutil
import signal
import sys
from contextlib import redirect_stderr, suppress
from pathlib import Path
from typing import Final

import msgspec

from loggos.base.limits import BULK_RESERVE_BYTES
from loggos.base.sizes import format_size
from loggos.databases.postgres.archive.archive import Archive
from loggos.databases.postgres.archive.recovery import watching
from loggos.databases.postgres.copying import scratch
from loggos.databases.postgres.copying.job import JOB_FILE, Job
from loggos.databases.postgres.copying.target import UnknownOutcomeError, claimed
from loggos.databases.postgres.drill import DATA, PORT
from loggos.databases.postgres.instance.programs import DatabaseError
from loggos.fleet.managed.postgres.copy_task import MASK_BYTES_MAX, CopyReport
from loggos.fleet.managed.postgres.names import archive_bucket

_STDOUT: Final = 1
_STDERR: Final = 2


class _Progress:
    """Prints each step once."""

    def __init__(self) -> None:
        self._step = ""

    def __call__(self, step: str, done_bytes: int = 0, total_bytes: int = 0) -> None:
        if step != self._step:
            self._step = step
            with suppress(OSError):  # The output is closed if the task is being stopped.
                os.write(_STDERR, f"{step}\n".encode())


def lack_of_room(job: Job, size_bytes: int, own_node: int, own_free_bytes: int) -> str:
    """Return which node lacks the space to copy a database of this size, or "". The free bytes are those before the copy.

    A replica of the target needs the size twice, since its WAL may wait for the archive. The task's own node needs it once more.
    """
    for node, free_bytes in {own_node: own_free_bytes, **job.free_bytes}.items():
        copies = 2 * (node in job.free_bytes) + (node == own_node)
        if free_bytes < copies * size_bytes + BULK_RESERVE_BYTES:
            need = f"{format_size(copies * size_bytes)} besides a reserve of {format_size(BULK_RESERVE_BYTES)}"
            return f"there is no room for the copy: node {node} has {format_size(free_bytes)} free, and it needs {need}"
    return ""


def _copy(job: Job, script: str | None) -> CopyReport:
    """Carry out the copy. Raises DatabaseError or OSError."""
    progress = _Progress()
    archive = Archive(archive_bucket(job.source))
    free_bytes = shutil.disk_usage(".").free

    def require_room(size_bytes: int) -> None:
        if lack := lack_of_room(job, size_bytes, int(os.environ["LOGGOS_NODE"]), free_bytes):
            raise DatabaseError(lack)

    with claimed(job) as target:
        plan = scratch.plan_of(job, archive)
        require_room(plan.backups[0].size_bytes)
        with watching(lambda: _keep_reserve(job)), scratch.recovered(job, archive, plan, progress):
            left_out = scratch.disarm(job.source)
            # These checks come before the script, which may take long. The source may have grown since its base backup.
            unmasked = scratch.layout()
            require_room(unmasked.size_bytes)
            target.untrusted_extensions(unmasked)
            if script is not None:
                progress("masking")
                scratch.mask(script)
            progress("loading the rows")
            target.load_schema(scratch.owner_login(), scratch.layout())
            target.load_rows(scratch.owner_login())
        shutil.rmtree(DATA)
        size_bytes = target.complete(progress)
        progress("replacing the data")
        target.exchange()
        return CopyReport(size_bytes=size_bytes, left_out=tuple(left_out), warnings=tuple(target.resume_cron()))


def _keep_reserve(job: Job) -> None:
    """Report a failure and exit before this node's databases would stop writing. The node then kills the children."""
    if shutil.disk_usage(".").free < BULK_RESERVE_BYTES:
        lack = f"node {os.environ['LOGGOS_NODE']} has less than {format_size(BULK_RESERVE_BYTES)} free"
        os.write(_STDOUT, msgspec.json.encode(_failure(job, f"there is no room for the copy: {lack}")))
        os._exit(0)


def _failure(job: Job, cause: str) -> CopyReport:
    return CopyReport(f"{cause.rstrip('.')}. The copy is discarded, and {job.target} keeps its data")


def _read_script(digest: str) -> str:
    """Return standard input. Raises DatabaseError unless it is the script whose SHA-256 the audit log has."""
    data = sys.stdin.buffer.read(MASK_BYTES_MAX)
    # libpq would silently cut a script at a NUL.
    if hashlib.sha256(data).hexdigest() == digest and b"\0" not in data:
        with suppress(UnicodeError):
            return data.decode("utf-8-sig")
    raise DatabaseError("the masking script has not arrived whole, or is no text in UTF-8")


def main() -> None:
    """Carry out the job, and print its report."""
    os.umask(0o077)
    os.environ.update(PORT=PORT, PORT_PATRONI="0")
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    job = msgspec.json.decode(Path(os.environ["LOGGOS_SECRETS"], JOB_FILE).read_bytes(), type=Job)
    try:
        script = _read_script(sys.argv[1]) if sys.argv[1:] else None
        with redirect_stderr(io.StringIO()):  # This would get the scratch server's log, which can quote unmasked rows.
            report = _copy(job, script)
    except UnknownOutcomeError as error:
        report = CopyReport(f"{error}. {job.target} has either its former data or the whole copy")
    except (DatabaseError, OSError) as error:
        report = _failure(job, str(error))
    os.write(_STDOUT, msgspec.json.encode(report))


if __name__ == "__main__":
    main()
