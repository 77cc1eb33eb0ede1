"""Expands the table [redis.NAME] into a service with a volume and a stable address."""

from __future__ import annotations

import dataclasses
import re
from functools import partial
from typing import Final

from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.fleet.applications import scope_of
from loggos.fleet.fleet_file.section import Section
from loggos.fleet.fleet_file.values import parse_disk
from loggos.fleet.fleet_file.workload import PLACEMENT_KEYS, read_shared
from loggos.fleet.redis.names import API_PORT, SENTINEL_PORT, SNAPSHOT, VOLUME
from loggos.fleet.trials import NO_TRIAL_MS
from loggos.fleet.workloads import Kind, Redis, VolumeSpec, WorkloadSpec

REDIS_KEYS: Final = (
    "replicas", "memory", "size", "settings", "cpu", "cpu_limit", *PLACEMENT_KEYS, "spread", "start_timeout", "stop_timeout",
)  # fmt: skip
MEMORY_MIB_MIN: Final = 128
# These take the place of [defaults], a change to which must not restart it.
_DEFAULTS: Final = {"memory": "256MiB", "start_timeout": "15m", "stop_timeout": "2m"}
_MANAGED: Final = re.compile(
    r"port|bind\S*|unixsocket\S*|tls-\S+|dir|\S*file|\S+name|include|loadmodule|enable-\S+|daemonize|supervised|cluster-\S+"
    r"|user|requirepass|rename-command|(master|primary)(auth|user)|(replica|slave)(of|-priority|-read-only|-announce\S+)"
    r"|min-(replicas|slaves)-\S+|repl-ping-\S+|appendonly|aof-load-truncated"
)


def expand(name: str, section: Section) -> WorkloadSpec:
    """Return the specification of the Redis with this full name."""
    section.check_keys(REDIS_KEYS)
    spec = read_shared(name, Kind.SERVICE, dataclasses.replace(section, values={**_DEFAULTS, **section.values}, defaults=None))
    if spec.resources.memory_mib < MEMORY_MIB_MIN:
        raise section.error("memory", f'is too little for Redis: use at least "{MEMORY_MIB_MIN}MiB"')
    if (replicas := section.integer("replicas", 1, 3, 1)) == 2:
        raise section.error("replicas", "Sentinel needs a majority, so 2 replicas would stop when either fails: use 1 or 3")
    size_mib = section.get("size", parse_disk, 4 * spec.resources.memory_mib)
    table = section.table("settings")
    settings = sorted((key.lower(), table.get(key, partial(_parse_setting, key.lower()), "")) for key in table.values)
    backup = ("python", "-m", "loggos.fleet.redis.snapshot")
    return replace(
        spec,
        application=scope_of(name),
        redis=Redis(tuple(settings)),
        command=("python", "-m", "loggos.fleet.redis.launcher"),
        count=replicas,
        timing=replace(spec.timing, healthy_ms=NO_TRIAL_MS),
        volumes=(VolumeSpec(VOLUME, size_mib, is_backed_up=True, backup_command=backup, backup_paths=(SNAPSHOT,)),),
        ports=(API_PORT, SENTINEL_PORT),
        ready=f"{API_PORT}:/ready",
        live=f"{API_PORT}:/live",
        primary=f"{API_PORT}:/primary",
    )


def _parse_setting(name: str, value: object) -> str:
    """Return a value as in redis.conf. Redis checks the rest when an instance starts."""
    text = ("no", "yes")[value] if isinstance(value, bool) else str(value)
    if not isinstance(value, str | int) or not text.isprintable() or not re.fullmatch(r"[a-z][a-z0-9-]*", name):
        raise InputError('this is not a setting of Redis: write it like maxmemory-policy = "allkeys-lru"')
    if _MANAGED.fullmatch(name):
        raise InputError("Loggos manages this setting: remove it")
    return text or '""'
