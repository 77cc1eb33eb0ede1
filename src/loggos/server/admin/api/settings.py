"""The routes that list and change the operational settings. No route returns a sealed value."""

from __future__ import annotations

from typing import Final

import msgspec

from loggos.backups.capture.rehearsal import is_rehearsal
from loggos.backups.records.schedule import SCHEDULE, Schedule
from loggos.base.system_packages import SETTING_KIND as PACKAGE
from loggos.node.api import ApiError, route_table, serve
from loggos.node.settings import SettingRow
from loggos.protocols.api.settings import SETTINGS_LIST, SETTINGS_PUT, SETTINGS_REMOVE, Kind, Name, Setting, Value
from loggos.security.access import MONITOR
from loggos.security.sealing import protection_of
from loggos.server.admin.api.calls import AdminCall


def _describe(call: AdminCall, row: SettingRow) -> Setting:
    protection = protection_of(row.sealed, call.node.settings.keys()) if row.sealed else ""
    return {
        "kind": row.kind,
        "name": row.name,
        "version": row.version,
        "user": row.user,
        "wall_ms": row.wall_ms,
        "value": msgspec.Raw(row.value),
        "protection": protection,
    }


async def list_settings(call: AdminCall, arguments: Kind) -> list[Setting]:
    """Return the settings of one kind, sorted by name."""
    return [_describe(call, row) for row in call.node.settings.machine.of(arguments.kind)]


def _check_encryption(value: object) -> None:
    """Raise ApiError unless a new backup schedule is encrypted, or declines that by name."""
    try:
        schedule = msgspec.convert(value, Schedule)
    except msgspec.ValidationError as error:
        raise ApiError(f"the backup schedule is invalid: {error}: set it with `loggos backup schedule URL`") from None
    if schedule.is_unencrypted_by_omission:
        raise ApiError("a backup schedule needs a passphrase: give one, or upgrade the command and add --unencrypted")


async def put(call: AdminCall, arguments: Value) -> Setting:
    """Store a setting, and return it with the version that this call gave it."""
    if call.principal.task and arguments.kind == SCHEDULE:  # its backups hold the key of the secrets, under its passphrase
        raise ApiError("a task of the fleet cannot set a backup schedule: use the profile of a user", 403)
    if call.principal.task and arguments.kind == PACKAGE:  # `loggos setup` installs it as root
        raise ApiError("a task of the fleet cannot add a package to the machines: run `loggos setup --package NAME`", 403)
    replica = call.node.member.replica
    if replica is not None and is_rehearsal(replica.registry):
        raise ApiError("this cluster is a rehearsal, which runs no alerts or schedules: connect to the original cluster")
    if arguments.kind == SCHEDULE and arguments.secret is not None:
        _check_encryption(arguments.value)
    settings = call.node.settings
    key = (arguments.kind, arguments.name)
    version = await settings.put(*key, arguments.value, arguments.secret, arguments.expected, call.principal.name)
    if call.principal != MONITOR or arguments.secret is not None:  # a monitor only records the results of its duties
        call.audit(f"set {arguments.kind}", name=arguments.name)
    row = settings.machine.rows.get(key) or SettingRow(*key, b"null")  # another caller may have changed or removed it already
    return {**_describe(call, row), "value": arguments.value, "version": version}


async def remove(call: AdminCall, arguments: Name) -> None:
    """Remove a setting."""
    await call.node.settings.remove(arguments.kind, arguments.name, arguments.expected)
    if call.principal != MONITOR:
        call.audit(f"remove {arguments.kind}", name=arguments.name)


ROUTES: Final = route_table(
    serve(SETTINGS_LIST, list_settings),
    serve(SETTINGS_PUT, put),
    serve(SETTINGS_REMOVE, remove),
)
