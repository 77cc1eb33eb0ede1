"""`loggos db upgrade`."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Annotated, Final

import msgspec
from typer import Argument, Option

from loggos.base.errors import InputError
from loggos.cli.connection import fleet_client
from loggos.cli.exit_codes import CommandError, Situation
from loggos.cli.fleet import text
from loggos.cli.fleet.output import OUTAGE_S
from loggos.cli.fleet.rollout import ChangeOptions
from loggos.cli.framework import YesOption
from loggos.cli.options import confirm
from loggos.client.admin_api import AdminError
from loggos.client.fleet.api import FleetClient
from loggos.databases.postgres.upgrade_record import DONE, FAILED, Upgrade
from loggos.fleet.managed.archive_status import FLUSH_S, utc_text

POLL_S: Final = 1.0


def upgrade(
    options: ChangeOptions,
    name: Annotated[str, Argument(metavar="NAME", help="A database, such as shop.db")],
    version: Annotated[int | None, Option("--to", metavar="VERSION", min=1, max=99, help="A later major version")] = None,
    confirms: Annotated[bool, Option("--confirm", help="Delete the data of the earlier version")] = False,
    reverts: Annotated[bool, Option("--revert", help="Go back to that data, without the commits since the upgrade")] = False,
    yes: YesOption = False,
) -> None:
    """Move a database to a later major version of PostgreSQL, with the same name, address and passwords.

    The database is down while its data is copied. After a failure it continues with its version and all commits. After Ctrl-C
    or --timeout, the upgrade continues, and the command without options follows it.

    Example: loggos db upgrade shop.db --to 17
    """
    if (version is not None) + confirms + reverts > 1:
        raise InputError("give only one of --to, --confirm and --revert")
    with fleet_client(options.cluster) as api:
        if version is not None:
            record = _record(api.call("db.upgrade", timeout_s=FLUSH_S, name=name, version=version))
        else:
            record = _record(api.call("db.confirm_upgrade" if confirms else "db.upgrade_status", name=name))
        if reverts:
            if (way_back := record.way_back) and not record.is_active:
                until = utc_text(way_back.until_ms // 1000 * 1000)
                loss = "It loses every commit since then. `loggos db restore` can put those that were archived into a copy."
                confirm(f"{name} goes back to PostgreSQL {way_back.version}, as it was at {until}.", loss, yes=yes)
            record = _record(api.call("db.revert_upgrade", name=name))
        if not (options.detach or confirms):
            record = _follow(api, name, record, options)
    if options.as_json:
        text.print_json(record)
    elif confirms:
        print(f"The upgrade of {name} is confirmed. Its node deletes the data of the earlier version.")
    elif record.phase != FAILED:
        print(*map(text.wrapped, _summary(name, record)), sep="\n")
    if record.phase == FAILED and not confirms:
        state = f"{name} continues with PostgreSQL {record.source}.{_pause(record)}"
        failure = f"the move to PostgreSQL {record.target} failed: {record.failure.rstrip('.')}"
        raise CommandError(Situation.NEGATIVE_RESULT, f"{failure}. {state}")


def _record(reply: object) -> Upgrade:
    return msgspec.convert(reply, Upgrade, str_keys=True)


def _follow(api: FleetClient, name: str, record: Upgrade, options: ChangeOptions) -> Upgrade:
    """Print each step, and return the record once its outcome is decided and the database commits."""
    deadline_s = time.monotonic() + (options.timeout_s or float("inf"))
    shown = ""
    while record.is_active or (record.paused_ms and not record.resumed_ms):
        starting = f"starting PostgreSQL {record.target if record.phase == DONE else record.source}"
        step = record.step or starting + " and a standby" * (record.replicas > 1)
        if step != shown and not options.as_json:
            print(f"{name}: {step}", flush=True)
        shown = step
        if time.monotonic() >= deadline_s:
            failure = f" after a failure ({record.failure})" * (record.phase == FAILED)
            advice = f"it continues, and `loggos db upgrade {name}` follows it"
            raise CommandError(Situation.NEGATIVE_RESULT, f"{name} is still {step}{failure}: {advice}")
        time.sleep(POLL_S)
        try:
            record = _record(api.call("db.upgrade_status", retry_s=OUTAGE_S, name=name))
        except AdminError as error:
            if error.status < 500:  # The znodes are not available while a node restarts.
                raise
    return record


def _pause(record: Upgrade) -> str:
    if record.paused_ms and record.resumed_ms:
        return f" Commits paused for {(record.resumed_ms - record.paused_ms) / 1000:.0f} s."
    return " It was not stopped." if record.phase == FAILED and not (record.paused_ms or record.resumed_ms) else ""


def _summary(name: str, record: Upgrade) -> Iterator[str]:
    if not record.phase:
        yield f"{name} has not been upgraded. Begin with `loggos db upgrade {name} --to VERSION`."
    if record.phase == DONE:
        yield f"{name} has PostgreSQL {record.target}.{_pause(record)}"
        yield f"If its fleet file has the key `version`, write version = {record.target} before the next apply."
    if record.phase == DONE and record.is_revert:
        command = f"`loggos db restore {name} --time '{utc_text(record.saved_ms)}' --as NEW`"
        yield f"It lacks the commits that were made under PostgreSQL {record.source}."
        yield f"Within `retention`, {command} has those that were archived."
    if notice := record.notice(name):
        yield notice
