"""Fits results to older clients, which reject a specification or a table's row with a field or value that they do not know.

A client names its feature level in the Accept header. Those of level 6 send one without a level, and those of Loggos 0.7.0 send
none. Every release ignores the unknown fields of a view, but looks up each field that a submission names as changed.
"""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from loggos.fleet.api.endpoints.workloads import FLEET_NODE, FLEET_SHOW
from loggos.fleet.api.views import Submission
from loggos.fleet.fleet_file.levels import LATER_FIELDS, key_of
from loggos.fleet.specs.levels import BACKLOG_LEVEL, CAPACITY_LEVEL, ENTRANCE_LEVEL, LEVEL_5_FIELDS, RELEASES_LEVEL, SPEC_LEVEL
from loggos.fleet.specs.workloads import Signal

_NAMED_LEVEL: Final = re.compile(r"level=([0-9]{1,9})")
_UNDERSTANDS_ALL: Final = max(LATER_FIELDS.values())  # the level from which a client knows every field
# By endpoint, the key of the result that has such records. PLAN_INPUTS is declared in capacity/, which is a higher layer.
_RECORDS: Final = {FLEET_SHOW.name: "spec", FLEET_NODE.name: "offer", "plan.inputs": "tables"}
# By the key that holds the rows: the fields that level 6 lacks, each with its level.
_LATER_ROW_FIELDS: Final = {"revisions": {"commit": RELEASES_LEVEL}, "offer": {"public_addresses": ENTRANCE_LEVEL}}
_KNOWN_FIELDS: Final = {  # by the key that holds the record
    **LEVEL_5_FIELDS,
    "spec": LEVEL_5_FIELDS[""],
    "nodes": "node epoch offer is_live down_ms is_draining",
    "offer": "host cpu_milli memory_mib gpus labels taints limits proxy_port",
    "revisions": "workload number spec user wall_ms has_failed",
    "tasks": """id workload revision term state run number attempt replaces wanted_node node devices token epoch reason port pid
        is_ready health restarts oom_kills exit doubted_ms released_by since_ms created_wall_ms started_wall_ms is_promised
        unready_ms failures stop_reason is_evicted is_orphaned exit_before_stop""",
}


def for_older_client(route: str, result: object, accept: str = "") -> object:
    """Return a route's result without what a client with this Accept header would fail on."""
    key = _RECORDS.get(route)
    named = _NAMED_LEVEL.search(accept)
    level = int(named[1]) if named else SPEC_LEVEL
    if isinstance(result, Submission) and level < _UNDERSTANDS_ALL:
        return _with_known_changes(level, result)
    if key is None or level >= _UNDERSTANDS_ALL:
        return result
    values = _at_level(level, "", msgspec.to_builtins(result))
    return values if accept else values | {key: _pruned(key, values[key])}


def _with_known_changes(level: int, submission: Submission) -> Submission:
    """Return a submission in which a warning stands for each changed field that a client of this level does not know."""
    workloads = []
    warnings = list(submission.warnings)
    for applied in submission.workloads:
        known = tuple(field for field in applied.changed if LATER_FIELDS.get(field, 0) <= level)
        workloads.append(replace(applied, changed=known))
        for key in (key_of(field) for field in applied.changed if field not in known):
            warnings.append(f"this changes `{key}` of {applied.name}, which only a later release of the command can set")
    return replace(submission, workloads=tuple(workloads), warnings=tuple(warnings))


def _at_level(level: int, holder: str, value: Any) -> Any:
    if isinstance(value, list | tuple):
        return [_at_level(level, holder, item) for item in value]
    if not isinstance(value, dict):
        return value
    if holder not in ("spec", "specs"):
        later = [field for field, needed in _LATER_ROW_FIELDS.get(holder, {}).items() if level < needed]
        return {field: _at_level(level, field, inner) for field, inner in value.items() if field not in later}
    spec = _without_later_fields(level, "", value)
    autoscale = spec.get("autoscale")
    if level < CAPACITY_LEVEL and autoscale and autoscale["signal"] == Signal.OBJECTIVE:
        spec["autoscale"] = autoscale | {"signal": Signal.REQUESTS.value}  # the nearest that such a client knows
    if level < BACKLOG_LEVEL and autoscale and autoscale["signal"] == Signal.BACKLOG:
        spec["autoscale"] = autoscale | {"signal": Signal.LAG.value}
    return spec


def _without_later_fields(level: int, prefix: str, value: Any) -> Any:
    if isinstance(value, dict):
        known = [field for field in value if LATER_FIELDS.get(prefix + field, 0) <= level]
        return {field: _without_later_fields(level, f"{prefix}{field}.", value[field]) for field in known}
    return [_without_later_fields(level, prefix, item) for item in value] if isinstance(value, list | tuple) else value


def _pruned(holder: str, value: Any) -> Any:
    if isinstance(value, dict):
        known = _KNOWN_FIELDS[holder].split() if holder in _KNOWN_FIELDS else value
        return {field: _pruned(field, inner) for field, inner in value.items() if field in known}
    return [_pruned(holder, item) for item in value] if isinstance(value, list | tuple) else value
