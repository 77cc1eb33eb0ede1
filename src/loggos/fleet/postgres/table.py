"""Expands the table [postgres.NAME] into a service with a volume and a stable address."""

from __future__ import annotations

import dataclasses
import re
from functools import partial
from typing import Final

from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.fleet.applications import scope_of
from loggos.fleet.fleet_file.section import Section
from loggos.fleet.fleet_file.values import parse_disk, parse_duration, parse_text, shown
from loggos.fleet.fleet_file.workload import PLACEMENT_KEYS, read_shared
from loggos.fleet.postgres.names import API_PORT, VOLUME
from loggos.fleet.postgres.role_rules import role_problem
from loggos.fleet.postgres.rules import REPLICAS_MAX, VERSION_MIN, setting_problem
from loggos.fleet.trials import NO_TRIAL_MS
from loggos.fleet.workloads import Kind, Pairs, Postgres, VolumeSpec, WorkloadSpec

POSTGRES_KEYS: Final = (
    "replicas", "version", "memory", "size", "settings", "extensions", "retention", "roles", "drill_query",
    "cpu", "cpu_limit", *PLACEMENT_KEYS, "spread", "start_timeout", "stop_timeout",
)  # fmt: skip
MEMORY_MIB_MIN: Final = 384  # Patroni and Barman need their share
SIZE_MIB_MIN: Final = 256
_DAY_MS: Final = 86_400_000
# These take the place of [defaults], a change to which must not restart a database. A start may include a clone or a restore.
_DEFAULTS: Final = {"memory": "512MiB", "start_timeout": "12h", "stop_timeout": "2m"}


def expand(name: str, section: Section) -> WorkloadSpec:
    """Return the specification of the database with this full name."""
    section.check_keys(POSTGRES_KEYS)
    shared = {key: value for key, value in section.values.items() if key != "roles"}  # a service's `roles` are the cluster's
    spec = read_shared(name, Kind.SERVICE, dataclasses.replace(section, values={**_DEFAULTS, **shared}, defaults=None))
    size_mib = section.get("size", parse_disk, 4_096)
    for key, mib, least in ("memory", spec.resources.memory_mib, MEMORY_MIB_MIN), ("size", size_mib, SIZE_MIB_MIN):
        if mib < least:
            raise section.error(key, f'is too little for a database: use at least "{least}MiB"')
    settings = section.table("settings")
    postgres = Postgres(
        version=section.integer("version", VERSION_MIN, 99, 0),
        settings=tuple(sorted((key.lower(), settings.get(key, partial(_parse_setting, key), "")) for key in settings.values)),
        extensions=section.each("extensions", _parse_extension),
        retention_days=section.get("retention", _parse_days, 7),
    )
    return replace(
        spec,
        application=scope_of(name),
        postgres=postgres,
        database_roles=_read_roles(section.table("roles"), postgres),
        drill_query=section.get("drill_query", parse_text, ""),
        command=("python", "-m", "loggos.fleet.postgres.launcher"),
        count=section.integer("replicas", 1, REPLICAS_MAX, 1),
        timing=replace(spec.timing, healthy_ms=NO_TRIAL_MS),
        volumes=(VolumeSpec(VOLUME, size_mib),),
        ports=(API_PORT,),
        ready=f"{API_PORT}:/readiness?lag=64MB",
        live=f"{API_PORT}:/liveness",
        primary=f'{API_PORT}:/primary#"role":%20"primary"',  # the status is 200 even before the promotion has finished
    )


def _read_roles(roles: Section, postgres: Postgres) -> Pairs:
    for name, access in roles.values.items():
        if problem := role_problem(name, access):
            raise roles.error(name, problem)
        if access == "replication" and ("wal_level", "logical") not in postgres.settings:
            raise roles.error(name, 'logical replication needs another setting: add settings.wal_level = "logical"')
    return tuple(sorted((name, str(access)) for name, access in roles.values.items()))


def _parse_setting(name: str, value: object) -> str:
    if not isinstance(value, str | int | float):
        raise InputError("a setting is a text, a number, true or false; write a name that contains a dot in quotes")
    text = ("off", "on")[value] if isinstance(value, bool) else str(value)
    if problem := setting_problem(name.lower(), text):
        raise InputError(problem)
    return text


def _parse_extension(value: object) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_-]{1,63}", name := parse_text(value)):
        raise InputError(f'{shown(value)} is not the name of an extension, such as "pg_stat_statements"')
    return name


def _parse_days(value: object) -> int:
    days, rest_ms = divmod(parse_duration(value), _DAY_MS)
    if rest_ms or not days:
        raise InputError(f'{shown(value)} is not a number of whole days, such as "7d"')
    return days
