"""`loggos fleet destroy`, and the question that precedes a removal on a terminal."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import redirect_stdout, suppress
from http import HTTPStatus
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
import typer
from typer import Argument, Option

from loggos.base.errors import ConfigError
from loggos.cli.connection import fleet_client
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.fleet import text
from loggos.cli.fleet.output import OUTAGE_S
from loggos.cli.fleet.rollout import ChangeOptions
from loggos.cli.options import confirm
from loggos.client.admin_api import AdminError
from loggos.fleet.removal.views import Inventory, Item
from loggos.fleet.state.applications import prefix_of

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

POLL_S: Final = 0.5


def should_ask(yes: bool) -> bool:
    """Return whether a person can see a question and answer it. A script that captures the output cannot."""
    return not yes and sys.stdin is not None and sys.stdin.isatty() and sys.stderr.isatty()


def _inventory(api: FleetClient, name: str, *, is_destroyed: bool) -> Inventory:
    return msgspec.convert(api.call("app.inventory", retry_s=OUTAGE_S, name=name, is_destroyed=is_destroyed), Inventory)


def inventory_lines(inventory: Inventory) -> Iterator[str]:
    """Yield the lines that say what goes and what stays."""
    for heading, items in inventory.sections():
        yield heading
        for item in items:
            yield from text.wrapped(str(item), "  ", "    ").splitlines()


def data_of(api: FleetClient, workload: str) -> list[Item]:
    """Return the volumes and the archive of a workload, which need not exist any more, as far as the cluster can list them."""
    with suppress(AdminError):  # The question is still asked, and names what goes.
        return [each for each in _inventory(api, workload, is_destroyed=False).stays if each.kind in ("volume", "archive")]
    return []


def confirm_removal(api: FleetClient, names: Sequence[str]) -> None:
    """List what `--remove` deletes and leaves of workloads and of applications ("APP."), and ask. Raises CommandError."""
    try:
        found = [_inventory(api, name, is_destroyed=False) for name in names]
    except AdminError as error:  # from an earlier version, or while Loggos files is down
        confirm(f"This removes {', '.join(name.removesuffix('.') for name in names)}. What goes cannot be listed: {error}")
        return
    goes = dict.fromkeys(item for each in found for item in each.goes)
    gone = {item.name for item in goes if item.name}
    stays = dict.fromkeys(item for each in found for item in each.stays if item.name not in gone)
    confirm(*inventory_lines(Inventory(tuple(goes), tuple(stays))))


def destroy(
    options: ChangeOptions,
    application: Annotated[str, Argument(metavar="APP", help="An application, also one that was removed")],
    confirmed: Annotated[str, Option("--confirm", metavar="APP", help="Its name again, instead of typing it")] = "",
    dry_run: Annotated[bool, Option("--dry-run", help="Only list what would be deleted, and what would stay")] = False,
) -> None:
    """Delete an application with all of its data.

    That includes its secrets, volumes, databases, archives, logs and certificates, and a bucket that only this application has
    had. Backups and its other environments stay. The command lists both, and asks for the application's name. After Ctrl-C or
    --timeout, the removal continues.

    Example: loggos fleet destroy notes
    """
    from loggos.fleet.fleet_file.values import parse_name

    name = parse_name(application.removesuffix("."))
    if confirmed and confirmed.removesuffix(".") != name:
        raise ConfigError(f"nothing was changed: --confirm names {confirmed[:80]!r}, not {name}")
    with fleet_client(options.cluster) as api:
        before = _inventory(api, prefix_of(name), is_destroyed=True)
        if not (before.goes or before.is_busy or before.down_nodes):
            raise CommandError(Situation.NOT_FOUND, f"there is no application {name}, and none has left data of that name")
        api.call_through_election("app.destroy", application=name, is_dry_run=True)
        if not (dry_run or confirmed or before.is_busy):
            _require_typed_name(name, before)
        elif not options.as_json and not before.is_busy:
            print(*inventory_lines(before), sep="\n", flush=True)
        if not dry_run and not before.is_busy:
            api.call_through_election("app.destroy", application=name)
        after = None if dry_run or options.detach else _await_end(api, name, options.timeout_s)
    _report(name, before, after, is_started=not dry_run or before.is_busy, as_json=options.as_json)


def _require_typed_name(name: str, inventory: Inventory) -> None:
    with redirect_stdout(sys.stderr):  # standard output may be JSON
        print(*inventory_lines(inventory), sep="\n", flush=True)
        if not should_ask(yes=False):
            raise ConfigError(f"nothing was changed: add --confirm {name} to continue")
        if typer.prompt(f"Type {name} to destroy it", default="", show_default=False).strip() != name:
            raise CommandError(Situation.REJECTED, "nothing was changed, because that is not its name")


def _await_end(api: FleetClient, name: str, timeout_s: float) -> Inventory:
    """Return what is left once only nodes that are down have anything. Raises CommandError after `timeout_s`."""
    deadline_s = time.monotonic() + (timeout_s or float("inf"))
    failure = ""
    while True:
        try:
            left = _inventory(api, prefix_of(name), is_destroyed=True)
        except AdminError as error:
            if error.status != HTTPStatus.BAD_GATEWAY:
                raise
            left = Inventory(is_busy=True, failure=str(error))
        if other := next((each for each in left.goes if each.kind != "volume"), None):  # only volumes outlast the cluster's check
            raise CommandError(Situation.NEGATIVE_RESULT, f"{name} was destroyed, but is in use again: it has the {other}")
        if not left.is_busy and all(each.node in left.down_nodes for each in left.goes):
            return left
        if left.failure not in ("", failure):
            failure = left.failure
            warn(f"{failure}. The cluster keeps trying")
        if time.monotonic() >= deadline_s:
            message = f"{name} is still being destroyed after --timeout: run the command again to wait for that"
            raise CommandError(Situation.NEGATIVE_RESULT, message)
        time.sleep(POLL_S)


def _report(name: str, before: Inventory, after: Inventory | None, *, is_started: bool, as_json: bool) -> None:
    down = after.down_nodes if after else ()
    state = "unchanged" if not is_started else "removing" if after is None or down else "removed"
    if as_json:
        left = {"left": after.goes if after else (), "down_nodes": down}
        text.print_json({"application": name, "state": state, "goes": before.goes, "stays": before.stays, **left})
    else:
        print(f"{name}: {state}")
    for node in down:
        held = [f"{each.kind} {each.name}" for each in after.goes if each.node == node] if after else []
        warn(f"node {node} is down, and still has {', '.join([*held, 'its logs and caches'])}: it deletes them when it returns")
