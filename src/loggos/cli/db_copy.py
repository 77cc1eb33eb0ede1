"""`loggos db copy`. A temporary task does the work, and this command is the client of its session."""

from __future__ import annotations

import hashlib
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Annotated

import msgspec
from typer import Argument, Option

from loggos.base.errors import InputError
from loggos.base.sizes import format_size
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.connection import fleet_client
from loggos.cli.db_sessions import running_database
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.fleet import text
from loggos.cli.fleet.session import exiting_on_signals
from loggos.cli.framework import DEFAULT_CHOICE, ClusterOption, JsonOption, YesOption
from loggos.cli.options import confirm
from loggos.databases.api.endpoints import DB_COPY
from loggos.deployment.workloads.session_client import SessionClient
from loggos.fleet.managed.archive_status import FLUSH_S
from loggos.fleet.managed.postgres.copy_task import MASK_BYTES_MAX, CopyReport


def copy(
    source: Annotated[str, Argument(metavar="SOURCE", help="A database, such as shop.db")],
    target: Annotated[str, Argument(metavar="TARGET", help="A database of an environment or a preview, such as shop-staging.db")],
    mask: Annotated[
        str | None, Option(metavar="FILE", help="An SQL script that changes the data before any of it reaches TARGET")
    ] = None,
    yes: YesOption = False,
    cluster: ClusterOption = DEFAULT_CHOICE,
    as_json: JsonOption = False,
) -> None:
    """Replace the data of a staging or preview database with a copy of another database.

    The copy comes from the archive of SOURCE, which bears no load. TARGET keeps its passwords, and serves its former data until
    the copy is whole. After a failure or Ctrl-C, the copy is discarded.

    Example: loggos db copy shop.db shop-staging.db --mask mask.sql
    """
    script = None if mask is None else read_mask(mask)
    running_database(cluster, target)
    masking = f"masked by {mask}" if mask else "which is not masked"
    confirm(f"This replaces all data of {target} with that of {source}, {masking}.", yes=yes)
    report = _run(cluster, source, target, script)
    if report.error:
        raise CommandError(Situation.REJECTED, report.error)
    for warning in report.warnings:
        warn(warning)
    if as_json:
        facts = {"size_bytes": report.size_bytes, "left_out": report.left_out, "warnings": report.warnings}
        text.print_json({"source": source, "target": target, "is_masked": script is not None, **facts})
        return
    print(f"{target} has the data of {source} ({format_size(report.size_bytes)}), {masking}.")
    if report.left_out:
        print("The copy lacks these objects, which could act outside the database or depend on one that could:")
        print(*(f"  {escape_controls(name)}" for name in report.left_out), sep="\n")


def read_mask(path: str) -> bytes:
    """Return the content of a masking script. Raises InputError."""
    try:
        with Path(path).open("rb") as file:
            data = file.read(MASK_BYTES_MAX + 1)
    except OSError as error:
        raise InputError(f"--mask: cannot read {path!r}: {error.strerror}") from None
    if len(data) > MASK_BYTES_MAX:
        raise InputError(f"--mask: {path} is larger than {format_size(MASK_BYTES_MAX)}: shorten it")
    if b"\0" in data or data.decode(errors="replace").encode() != data:
        raise InputError(f"--mask: {path} is not text in UTF-8: save it in that encoding")
    if not data.strip():
        raise InputError(f"--mask: {path} is empty, so nothing would be masked: write its SQL, or leave out --mask")
    return data


def _run(cluster: ClusterChoice, source: str, target: str, script: bytes | None) -> CopyReport:
    """Start the copy's task, pass on its progress, and return its report."""
    digest = "" if script is None else hashlib.sha256(script).hexdigest()
    with fleet_client(cluster) as api, tempfile.TemporaryFile() as stdin, tempfile.TemporaryFile() as stdout:
        stdin.write(script or b"")
        stdin.seek(0)
        session = SessionClient(api, source, warn, streams=(stdin.fileno(), stdout.fileno()))
        with closing(session), exiting_on_signals():
            if warning := api.send(DB_COPY(name=source, id=session.id, target=target, mask_sha256=digest), timeout_s=FLUSH_S):
                warn(warning)
            exit_code = session.follow()
        stdout.seek(0)
        try:
            return msgspec.json.decode(stdout.read(), type=CopyReport)
        except msgspec.DecodeError:
            outcome = f"{target} has either its former data or the whole copy: run the command again"
            return CopyReport(f"the copy's task has ended with exit code {exit_code}. {outcome}")
