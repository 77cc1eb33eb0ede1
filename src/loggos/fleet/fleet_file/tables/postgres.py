"""Reads the TOML table [postgres.NAME] of a *fleet file*, in which the user declares what Loggos runs.

`expand` turns the table into the specification of a service that runs PostgreSQL under Patroni, with a volume for each replica. A
`Section` is a TOML table whose errors name the offending key. `KEYS` declares the keys that the table may have.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Final

from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.fleet.fleet_file.key import PAIR, Key, key_table
from loggos.fleet.fleet_file.keys import DATABASE_KEYS, SHARED_KEYS
from loggos.fleet.fleet_file.section import Section
from loggos.fleet.fleet_file.values import each, integer, parse_disk, parse_duration, parse_flag, parse_text, shown
from loggos.fleet.fleet_file.workload import default_spec, read_database
from loggos.fleet.managed.postgres.names import API_PORT, VOLUME
from loggos.fleet.managed.postgres.role_rules import role_problem
from loggos.fleet.managed.postgres.rules import REPLICAS_MAX, VERSION_MIN, setting_problem
from loggos.fleet.specs.levels import POOL_LEVEL
from loggos.fleet.specs.workloads import Pairs, Postgres, VolumeSpec, WorkloadSpec

MEMORY_MIB_MIN: Final = 384  # Patroni and the backup tool Barman need memory too, besides PostgreSQL.
SIZE_MIB_MIN: Final = 256
SIZE_MIB_DEFAULT: Final = 4_096
_DAY_MS: Final = 86_400_000
# The start timeout is long, because a start may include cloning the primary or restoring a backup.
_DEFAULTS: Final = {"memory": "512MiB", "start_timeout": "12h", "stop_timeout": "2m"}


def expand(name: str, section: Section) -> WorkloadSpec:
    """Return the specification of the database with this full name."""
    spec = replace(default_spec(name), postgres=Postgres())
    return replace(
        # The keys that are named here are read in this order, after the keys that all workloads have.
        read_database(spec, section, KEYS, _DEFAULTS, "size", "version", "settings", "extensions", "retention"),
        command=("python", "-m", "loggos.fleet.postgres.launcher"),
        ports=(API_PORT,),
        # Each health check is PORT:PATH on Patroni's API. A text after "#" must occur in the response's body.
        ready=f"{API_PORT}:/readiness?lag=64MB",
        live=f"{API_PORT}:/liveness",
        # The role is checked in the body, because the status is 200 even before the promotion has finished.
        primary=f'{API_PORT}:/primary#"role":%20"primary"',
    )


def _read_size(section: Section, spec: WorkloadSpec) -> tuple[VolumeSpec, ...]:
    """Return the database's volume. This also checks the minimum of `memory`, along with that of `size`."""
    size_mib = section.get("size", parse_disk, SIZE_MIB_DEFAULT)
    for key, mib, least in ("memory", spec.resources.memory_mib, MEMORY_MIB_MIN), ("size", size_mib, SIZE_MIB_MIN):
        if mib < least:
            raise section.error(key, f'is too little for a database: use at least "{least}MiB"')
    return (VolumeSpec(VOLUME, size_mib),)


def _read_settings(section: Section, _: WorkloadSpec) -> Pairs:
    table = section.table("settings")
    return tuple(sorted((key.lower(), table.get(key, partial(_parse_setting, key), "")) for key in table.values))


def _read_roles(section: Section, spec: WorkloadSpec) -> Pairs:
    """Return the declared roles as sorted pairs of a name and an access level: "read", "write" or "replication"."""
    roles = section.table("roles")
    for name, access in roles.values.items():
        if problem := role_problem(name, access):
            raise roles.error(name, problem)
        if access == "replication" and ("wal_level", "logical") not in _read_settings(section, spec):
            raise roles.error(name, 'logical replication needs another setting: add settings.wal_level = "logical"')
    return tuple(sorted((name, str(access)) for name, access in roles.values.items()))


def _parse_setting(name: str, value: object) -> str:
    """Return a TOML value as the text of a PostgreSQL setting. Raises InputError if the setting is not allowed."""
    if not isinstance(value, str | int | float):
        raise InputError("a setting is a text, a number, true or false; write a name that contains a dot in quotes")
    text = str(value)
    if isinstance(value, bool):
        text = "on" if value else "off"
    if problem := setting_problem(name.lower(), text):
        raise InputError(problem)
    return text


def _parse_extension(value: object) -> str:
    name = parse_text(value)
    if not re.fullmatch(r"[A-Za-z0-9_-]{1,63}", name):
        raise InputError(f'{shown(value)} is not the name of an extension, such as "pg_stat_statements"')
    return name


def _parse_days(value: object) -> int:
    days, rest_ms = divmod(parse_duration(value), _DAY_MS)
    if rest_ms or not days:
        raise InputError(f'{shown(value)} is not a number of whole days, such as "7d"')
    return days


# `loggos db upgrade` sets this further field, which belongs to the key `version`.
_UPGRADED: Final = {"postgres.is_upgraded": 0}
# Each Key has its name in the file, the field of WorkloadSpec that it sets, and its parser. `shown` is its label in `loggos fleet
# show`.
KEYS: Final = key_table(
    Key("replicas", "count", integer(1, REPLICAS_MAX), default=1),
    Key("version", "postgres.version", integer(VERSION_MIN, 99), shown="PostgreSQL", further_fields=_UPGRADED),
    SHARED_KEYS["memory"],
    Key("size", "volumes", read=_read_size),
    Key("settings", "postgres.settings", read=_read_settings, shown={"settings": PAIR}),
    Key("extensions", "postgres.extensions", each(_parse_extension), shown="extensions"),
    Key("retention", "postgres.retention_days", _parse_days, default=7, shown={"retention": "{} d"}),
    Key("roles", "database_roles", read=_read_roles, shown={"database roles": PAIR}),
    Key("drill_query", "drill_query", parse_text, shown="drill query"),
    Key("pool", "has_pool", parse_flag, level=POOL_LEVEL, shown={"pool": "PgBouncer, in transaction mode"}),
    *DATABASE_KEYS,
)
