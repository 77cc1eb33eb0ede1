"""Finds the settings of a specification that the nodes of an earlier feature level cannot decode (docs/decisions/0010)."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from loggos.fleet.managed.registry import managed_of
from loggos.fleet.proxy.service import proxy_options
from loggos.fleet.workloads import Signal, WorkloadSpec
from loggos.protocols.routes import split_route

SPEC_LEVEL: Final = 6
CAPACITY_LEVEL: Final = 7  # objectives, autoscaling by them, and measurements

# By the field that holds the record. Any other field needs at least SPEC_LEVEL.
LEVEL_5_FIELDS: Final = {
    "": """name kind command resources timing count is_exclusive is_on_every_node code image environment secrets roles may_submit
        port needs_port ready routes policy autoscale queue priority is_gang constraints tolerates spread cron zone retries
        is_temporary parent is_run_as_submitter""",
    "resources": "cpu_milli memory_mib processes_max cpu_limit_milli gpus",
    "timing": "start_ms drain_ms stop_ms replace_ms lease_ms run_ms",
    "code": "archive lock",
    "image": "path sha256",
    "secrets": "name version",
    "autoscale": "signal target replicas_min replicas_max group down_after_ms",
    "constraints": "label test values",
}
_KEYS: Final = {
    "reference": "image",
    "disk_mib": "disk",
    "tls": "https_port",
    "healthy_ms": "healthy_after",
    "variable": "secrets",
    "body_bytes_max": "max_body",
    "silence_ms": "request_timeout",
    "streams_uploads": "buffer_uploads",
}


def needed_level(spec: WorkloadSpec) -> tuple[int, str]:
    """Return the feature level that a specification needs and the fleet file's key that is the reason, or 0 and ""."""
    if (own := managed_of(spec).needed_level(spec))[0]:
        return own
    if any(volume.backup_paths for volume in spec.volumes):
        return CAPACITY_LEVEL, "volumes"
    if spec.database_roles or spec.used_roles:
        return CAPACITY_LEVEL, "roles" if spec.database_roles else "uses"
    if spec.objective is not None:
        return CAPACITY_LEVEL, "objective"
    if spec.autoscale is not None and spec.autoscale.signal is Signal.OBJECTIVE:
        return CAPACITY_LEVEL, "autoscale"
    key = later_setting(spec)
    return SPEC_LEVEL if key else 0, key


def later_setting(spec: WorkloadSpec) -> str:
    """Return the fleet file's key for a setting that needs SPEC_LEVEL, or ""."""
    if any(route.path or route.port for route in map(split_route, spec.routes)):
        return "route"
    if options := proxy_options(spec):
        return next(iter(options))
    field = next(_later_fields("", msgspec.to_builtins(spec)), "")
    return _KEYS.get(field, field)


def _later_fields(holder: str, value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        for field, inner in value.items():
            yield from _later_fields(field, inner) if field in LEVEL_5_FIELDS[holder].split() else (field,)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _later_fields(holder, item)
