"""Declares the keys of [service.NAME], [task.NAME] and [defaults] in a fleet file.

A key is allowed in the tables that list it here. A `_read_*` or `_parse_*` function reads a value, and a `*_words` function
describes it for `loggos fleet show`, or returns None to leave its line out.

A declaration reads `Key(name in the file, field of WorkloadSpec, parser, ...)`. Its options are:

- `read`: a function in the place of the parser, for a key that depends on other keys.
- `level`: the feature level (protocol version) that all nodes need for the key, if the last release lacks it.
- `further_fields`: other fields that the key sets, each with its level.
- `shown` and `after`: its label and its words in `loggos fleet show`, and the label that it follows there.
- `export`: the advice that an export to Kubernetes gives, if it cannot translate the key.
- `heir`: the temporary tasks that inherit the key from their workload. A SESSION runs a user's command in the workload's
  environment, and a SPARE is an extra replica for a load test.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import Final, cast

from loggos.base.errors import InputError
from loggos.fleet.fleet_file import values
from loggos.fleet.fleet_file.addresses import CHECK_KEYS, read_check, read_ports, read_used_roles, read_uses
from loggos.fleet.fleet_file.assets import assets_words, read_assets
from loggos.fleet.fleet_file.autoscale import autoscale_words, read_autoscale
from loggos.fleet.fleet_file.builds import BUILD_KEYS, command_words
from loggos.fleet.fleet_file.concurrency import concurrency_words, parse_concurrency
from loggos.fleet.fleet_file.container import CONTAINER_KEYS
from loggos.fleet.fleet_file.environment import read_environment, read_secrets
from loggos.fleet.fleet_file.key import Heir, Key, key_table, pick, seconds
from loggos.fleet.fleet_file.logs import retention_words
from loggos.fleet.fleet_file.objective import read_objective
from loggos.fleet.fleet_file.rate_limit import rate_words, read_rate
from loggos.fleet.fleet_file.section import Section
from loggos.fleet.fleet_file.values import (
    each,
    integer,
    parse_duration,
    parse_flag,
    parse_name,
    parse_positive_duration,
    parse_word,
)
from loggos.fleet.fleet_file.volumes import read_volumes, volume_words
from loggos.fleet.rules.buckets import (
    bucket_problem,
    bucket_url_problem,
    open_prefixes,
    public_patterns,
    public_problem,
    reserved_bucket_problem,
)
from loggos.fleet.rules.trials import NO_TRIAL_MS
from loggos.fleet.specs.bounds import COUNT_MAX, GPUS_MAX
from loggos.fleet.specs.goal import goal_of
from loggos.fleet.specs.levels import (
    DATABASE_COPY_LEVEL,
    IMAGE_BUILD_LEVEL,
    KEPT_DATA_LEVEL,
    PUBLIC_WILDCARD_LEVEL,
    SHARED_VOLUME_LEVEL,
    VOLUME_BACKUP_LEVEL,
)
from loggos.fleet.specs.route_options import redirect_target
from loggos.fleet.specs.uses import own_variables
from loggos.fleet.specs.workloads import Kind, WorkloadSpec

RETRIES_MAX: Final = 100  # a task that needs more is a service
PRIORITY_MAX: Final = 1_000_000
PROCESSES_MAX: Final = 1 << 22  # the most process ids that Linux has
_IN_INGRESS: Final = "set it in the ingress controller"
parse_port: Final = integer(1, 65_535)


def _read_cpu(section: Section, spec: WorkloadSpec) -> int:
    """Return the reserved CPU in thousandths of a core. The default is lowered to `cpu_limit`, but a higher value is an error."""
    default_milli = spec.resources.cpu_milli
    limit_milli = spec.resources.cpu_limit_milli
    cpu_milli = section.get("cpu", values.parse_cpu, min(default_milli, limit_milli or default_milli))
    if 0 < limit_milli < cpu_milli:
        raise section.error("cpu_limit", f"is less than the {cpu_milli / 1_000:g} cores of cpu: raise it, or lower cpu")
    return cpu_milli


def _parse_bucket(value: object) -> str:
    name = values.parse_text(value)
    if problem := bucket_problem(name) or reserved_bucket_problem(name):
        raise InputError(problem)
    return name


def _parse_bucket_url(value: object) -> str:
    """Return the URL in lower case and without a default port. Browsers send the host that way, and S3 signatures cover it."""
    url = values.parse_text(value).lower().removesuffix("/")
    if problem := bucket_url_problem(url):
        raise InputError(problem)
    return url.removesuffix(":443" if url.startswith("https:") else ":80")


def _parse_bucket_public(value: object) -> tuple[str, ...]:
    """Return the key prefixes that anyone may read. `true` becomes the empty prefix, which matches every key."""
    if isinstance(value, bool):
        return ("",) if value else ()
    if not isinstance(value, list) or not all(prefix and isinstance(prefix, str) for prefix in value):
        raise InputError('write true for the whole bucket, or a list of key prefixes such as ["media/"]')
    prefixes = [re.sub(r"(?<=[^/])\*\Z", "", prefix) for prefix in value]
    if problem := public_problem(prefixes):
        raise InputError(problem)
    for prefix in value:
        if not prefix.endswith(("/", "*")):
            raise InputError(
                f'"{prefix}" would also make keys such as {prefix}-private/a public: write "{prefix}/" for the folder, '
                f'or "{prefix}*" for every key that begins so'
            )
    return tuple(sorted(set(prefixes)))


def _read_of_bucket(key: str, parse: Callable[[object], object], section: Section, spec: WorkloadSpec) -> object:
    """Read a key that applies only to a workload with a bucket. Without one, a value from [defaults] is ignored."""
    value = section.get(key, parse, None)
    if spec.name and value and key in section.values and not spec.bucket:
        raise section.error(key, 'the workload has no bucket: add one, such as bucket = "shop-uploads"')
    return value if spec.bucket else None


def _read_bucket_public(section: Section, spec: WorkloadSpec) -> dict[str, object]:
    prefixes = cast(tuple[str, ...] | None, _read_of_bucket("bucket_public", _parse_bucket_public, section, spec))
    return {"bucket_public": prefixes, "has_public_wildcard": bool(open_prefixes(prefixes or ()))}


def _parse_disposable(value: object) -> str:
    pattern = values.parse_text(value).removeprefix("./")
    if not pattern.strip("/"):
        raise InputError('write a path or a pattern, such as "scratch/" or "*.tmp", or "*" for all files')
    return pattern


def _read_surge(section: Section, spec: WorkloadSpec) -> int:
    """Read how many replicas a rollout replaces at a time."""
    surge = section.get("surge", integer(1, COUNT_MAX), 0)
    for other, is_set in {"singleton": spec.is_exclusive, "every_node": spec.is_on_every_node, "volumes": spec.volumes}.items():
        if surge > 1 and is_set:
            raise section.error("surge", f"a service with {other} is updated one replica at a time: remove this key")
    return surge


def _read_image_port(section: Section, _: WorkloadSpec) -> int:
    """Read the fixed port on which a container image listens. The result is 0 if the key is false or not set."""
    if "image_port" in section and "image" not in section and "dockerfile" not in section:
        raise section.error("image_port", "the service has no image: listen on $PORT, or set port")
    return 0 if section.values.get("image_port") is False else section.integer("image_port", 1, 65_535, 0)


def _read_task_port(section: Section, _: WorkloadSpec) -> dict[str, object]:
    """Read a batch task's `port`: a number for a fixed port, or `true` for any free one."""
    written = section.values.get("port")
    return {"port": 0 if isinstance(written, bool) else section.get("port", parse_port, 0), "needs_port": bool(written)}


def _read_uses(section: Section, spec: WorkloadSpec) -> dict[str, object]:
    return {"uses": read_uses(spec.name, section), "used_roles": read_used_roles(spec.name, section)}


def _uses_words(spec: WorkloadSpec) -> str:
    roles = dict(spec.used_roles)
    return ", ".join(f"{roles[used]}@{used}" if used in roles else used for used in spec.uses)


def _base_words(spec: WorkloadSpec) -> str | None:
    bases = spec.image.built.bases if spec.image and spec.image.built else ()
    return ", ".join(name if "@" in name else f"{name}@{digest}" for name, digest in bases) or None


def _cpu_words(spec: WorkloadSpec) -> str:
    limit_milli = spec.resources.cpu_limit_milli
    return f"{spec.resources.cpu_milli / 1000:g} cores" + (f" (at most {limit_milli / 1000:g})" if limit_milli else "")


def _gpu_words(spec: WorkloadSpec) -> str:
    gpus = spec.resources.gpus
    if not gpus:
        return ""
    return f"{gpus} GPUs" if gpus > 1 else f"{gpus} GPU"


def _constraint_words(spec: WorkloadSpec) -> str:
    return ", ".join(f"{rule.label} {rule.test} {' '.join(rule.values)}".strip() for rule in spec.constraints)


def _count_words(spec: WorkloadSpec, kind: Kind) -> str | None:
    """Describe `count`, which services and tasks show under different labels. The result is None for the other kind."""
    if spec.kind is not kind:
        return None
    return "" if spec.is_on_every_node or spec.autoscale else str(spec.count)


def _objective_words(spec: WorkloadSpec) -> str | None:
    if spec.objective is None:
        return None
    goal = str(goal_of(spec))
    return f"{goal}, probed at {spec.objective.probe}" if spec.objective.probe else goal


def _bucket_words(spec: WorkloadSpec) -> str:
    return f"{spec.bucket} at {spec.bucket_url}" if spec.bucket_url else spec.bucket


def _schedule_words(spec: WorkloadSpec) -> str:
    return f"{spec.cron} ({spec.zone or 'UTC'})" if spec.cron else ""


def _redirect_words(spec: WorkloadSpec) -> str:
    return f"{', '.join(spec.redirected)} to {redirect_target(spec)}" if spec.redirected else ""


# fmt: off
# The resources, the timing and the priority have no `heir`. The code that opens a session copies them, within a session's limits.
RESOURCE_KEYS: Final = key_table(
    Key("cpu", "resources.cpu_milli", read=_read_cpu, shown={"resources": _cpu_words}),
    Key("cpu_limit", "resources.cpu_limit_milli", values.parse_cpu),
    Key("memory", "resources.memory_mib", values.parse_memory,
        shown={"resources": lambda spec: f"{spec.resources.memory_mib:,} MiB"}),
    Key("disk", "resources.disk_mib", values.parse_disk, shown={"resources": "{:,} MiB of disk"}),
    Key("processes", "resources.processes_max", integer(1, PROCESSES_MAX),
        shown={"process limit": lambda spec: str(spec.resources.processes_max)},
        export="the kubelet's podPidsLimit applies to all pods of a node"),
)
PLACEMENT_KEYS: Final = key_table(
    Key("queue", "queue", parse_name, shown={"placement": "queue {}"}, heir=Heir.SESSION,
        export="queues need an add-on such as Kueue"),
    Key("priority", "priority", integer(-PRIORITY_MAX, PRIORITY_MAX), shown={"placement": "priority {}"},
        export="create a PriorityClass, and name it in the pod"),
    Key("constraints", "constraints", each(values.parse_constraint), shown={"placement": _constraint_words}, heir=Heir.SESSION),
    Key("tolerates", "tolerates", each(parse_word), shown={"placement": "tolerates {}"}, heir=Heir.SESSION),
)
TIMING_KEYS: Final = key_table(
    Key("start_timeout", "timing.start_ms", parse_positive_duration, shown="start timeout"),
    Key("drain_timeout", "timing.drain_ms", parse_duration, shown="drain timeout"),
    Key("stop_timeout", "timing.stop_ms", parse_duration, shown="stop timeout"),
    Key("replace_after", "timing.replace_ms", parse_duration, shown="replaced after",
        export="the pods of a lost node are replaced after 5 minutes"),
    Key("lease", "timing.lease_ms", parse_positive_duration, shown="lease", export="pods have no leases"),
)

# The keys of [defaults], and so of every service and task. Those without a parser, such as `code` and `python`, name what is
# uploaded, and the file's reader handles them itself.
SHARED_KEYS: Final = key_table(
    Key("code", "code", shown={"code": lambda spec: spec.code.archive[:12] if spec.code else ""}, heir=Heir.SESSION),
    Key("image", "image", heir=Heir.SESSION,
        shown={"image": lambda spec: (spec.image.reference or spec.image.sha256[:12]) if spec.image else ""}),
    Key("dockerfile", further_fields={"image.built": IMAGE_BUILD_LEVEL, "image_build": IMAGE_BUILD_LEVEL},
        shown={"base images": _base_words}, after="image"),
    *CONTAINER_KEYS.values(),
    *BUILD_KEYS.values(),
    Key("env", "environment", read=lambda section, _: read_environment(section), heir=Heir.SESSION,
        shown={"variables": lambda spec: ", ".join(dict(own_variables(spec)))}),  # no values, since they may be confidential
    Key("secrets", "secrets", read=lambda section, spec: read_secrets(section, spec.environment), heir=Heir.SESSION,
        shown={"secrets": "{0.name} (version {0.version})"}),
    Key("roles", "roles", lambda value: tuple(sorted(each(parse_word)(value))), shown="roles", heir=Heir.SESSION,
        export="give the pod the profile of a user with these roles"),
    Key("may_submit", "may_submit", parse_flag, shown="may submit", heir=Heir.SESSION,
        export="give the pod the profile of a user who may submit"),
    *RESOURCE_KEYS.values(),
    Key("gpus", "resources.gpus", integer(0, GPUS_MAX), shown={"resources": _gpu_words}),
    *PLACEMENT_KEYS.values(),
    Key("spread", "spread", parse_word, shown={"placement": "spread over {}"}),
    *TIMING_KEYS.values(),
    Key("python"),
    Key("packages"),
    Key("requirements", shown={"requirements": lambda spec: spec.code.lock[:12] if spec.code else ""}),
    Key("stop_signal", "stop_signal", values.parse_signal, heir=Heir.SPARE, export="set STOPSIGNAL in the image"),
    Key("bucket", "bucket", _parse_bucket, heir=Heir.SESSION, shown={"bucket": _bucket_words},
        export="copy it to any S3 server, and give the pod AWS_ENDPOINT_URL, AWS_STORAGE_BUCKET_NAME and an access key"),
    Key("bucket_url", "bucket_url", read=partial(_read_of_bucket, "bucket_url", _parse_bucket_url), heir=Heir.SESSION,
        export="set AWS_ENDPOINT_URL to an endpoint that browsers can reach"),
    Key("bucket_public", "bucket_public", read=_read_bucket_public, further_fields={"has_public_wildcard": PUBLIC_WILDCARD_LEVEL},
        shown={"public": lambda spec: ", ".join(public_patterns(spec)) or None}, after="bucket",
        export="allow s3:GetObject on these prefixes in the bucket's policy"),
    Key("uses", "uses", read=_read_uses, further_fields={"used_roles": 0}, shown={"uses": _uses_words},
        heir=Heir.SESSION),
)

SERVICE_KEYS: Final = key_table(
    Key("command", "command", values.parse_command, shown={"command": lambda spec: command_words(spec.command)},
        heir=Heir.SPARE),
    Key("replicas", "count", integer(0, COUNT_MAX), default=1, shown={"replicas": lambda spec: _count_words(spec, Kind.SERVICE)}),
    Key("singleton", "is_exclusive", parse_flag, shown={"placement": "never twice at once"}),
    Key("with_proxy", "follows_proxy", parse_flag, shown={"placement": "beside a proxy that serves"},
        export="use a Service of the type LoadBalancer, or kube-vip"),
    Key("every_node", "is_on_every_node", parse_flag, shown={"placement": "on every node"}),
    Key("autoscale", "autoscale", read=lambda section, _: read_autoscale(section),
        shown={"autoscale": lambda spec: autoscale_words(spec.autoscale) if spec.autoscale else None,
               "consumer group": lambda spec: spec.autoscale.group if spec.autoscale else None,
               "job queues": lambda spec: ", ".join(spec.autoscale.queues) if spec.autoscale else None,
               "scales down after": lambda spec: seconds(spec.autoscale.down_after_ms) if spec.autoscale else None}),
    Key("port", "port", parse_port, shown="port", heir=Heir.SPARE),
    Key("ports", "ports", read=lambda section, _: read_ports(section), shown="ports", heir=Heir.SPARE),
    Key("primary", "primary", read=lambda section, _: read_check(section, "primary"), shown="primary",
        export="the Service leads to all ready pods, unless you label the primary and select that"),
    Key("route", "routes", each(values.parse_route),
        shown={"routes": lambda spec: ", ".join(spec.routes) + (f" ({spec.policy})" if spec.routes and spec.policy else "")}),
    Key("policy", "policy", parse_word, export="the ingress controller chooses its own"),
    *CHECK_KEYS.values(),
    # A stored 0 means the default, so a written 0 is stored as NO_TRIAL_MS (1 ms).
    Key("healthy_after", "timing.healthy_ms", lambda value: max(parse_duration(value), NO_TRIAL_MS), shown="healthy after",
        export="set minReadySeconds"),
    Key("surge", "surge", read=_read_surge, shown={"surge": "{} at a time"}),
    Key("max_body", "body_bytes_max", values.parse_size, shown={"max body": "{:,} bytes"}, export=_IN_INGRESS),
    Key("request_timeout", "silence_ms", values.parse_timeout, shown="request timeout", export=_IN_INGRESS),
    Key("buffer_uploads", "streams_uploads", lambda value: not parse_flag(value), shown={"uploads": "not buffered"},
        export=_IN_INGRESS),
    Key("buffer_responses", "streams_responses", lambda value: not parse_flag(value),
        shown={"responses": "not buffered"}, after="uploads", export=_IN_INGRESS),
    Key("concurrency", "concurrency", parse_concurrency, shown={"concurrency": concurrency_words},
        after="routes", export=_IN_INGRESS),
    Key("compress", "is_uncompressed", lambda value: not parse_flag(value), shown={"compression": "off"},
        after="uploads", export=_IN_INGRESS),
    Key("sticky", "is_sticky", parse_flag, shown="sticky sessions", after="routes",
        export="turn on the ingress controller's affinity by cookie"),
    Key("password", "password", values.parse_word, shown={"password": "the secret {}"}, after="routes",
        export="turn on the ingress controller's basic authentication"),
    Key("rate_limit", "rate", read=read_rate, shown={"rate limit": rate_words}, after="routes",
        export=_IN_INGRESS),
    Key("rate_burst", export=_IN_INGRESS),
    Key("redirect_from", "redirected", each(values.parse_route), shown={"redirects": _redirect_words},
        after="routes", export="redirect these hosts in the ingress controller, and give them certificates"),
    Key("assets", "asset_folders", read=read_assets, further_fields={"drops_assets": 0},
        shown={"earlier assets": assets_words}, export="keep the assets of earlier releases in a bucket or on a CDN"),
    Key("image_port", "image_port", read=_read_image_port, shown="image port", heir=Heir.SESSION),
    Key("volumes", "volumes", read=read_volumes,
        further_fields={"volumes.is_opted_out": VOLUME_BACKUP_LEVEL, "volumes.owner": SHARED_VOLUME_LEVEL,
            "volumes.is_read_only": SHARED_VOLUME_LEVEL, "shared_volumes": SHARED_VOLUME_LEVEL},
        shown={"volumes": lambda spec: ", ".join(map(volume_words, spec.mounts))}),
    Key("disposable", "disposable", each(_parse_disposable), level=KEPT_DATA_LEVEL, shown="disposable files",
        export="a pod's files outside its volumes always end with it"),
    Key("objective", "objective", read=lambda section, _: read_objective(section),
        shown={"objective": _objective_words},
        export="write alerting rules on the ingress controller's metrics, and probe with the blackbox exporter"),
)

TASK_KEYS: Final = key_table(
    SERVICE_KEYS["command"],
    SERVICE_KEYS["volumes"],
    Key("count", "count", integer(1, COUNT_MAX), default=1, shown={"tasks per run": lambda spec: _count_words(spec, Kind.TASK)}),
    Key("gang", "is_gang", parse_flag, shown={"placement": "as a gang"},
        export="the pods start one by one, unless an add-on such as Kueue admits them together"),
    Key("cron", "cron", values.parse_cron, shown={"schedule": _schedule_words}),
    Key("zone", "zone", values.parse_zone),
    Key("overlap", "is_exclusive", read=lambda section, spec: not section.get("overlap", parse_flag, not spec.cron)),
    Key("retries", "retries", integer(0, RETRIES_MAX), shown="retries"),
    Key("timeout", "timing.run_ms", parse_positive_duration, shown="time limit"),
    Key("port", "needs_port", read=_read_task_port, further_fields={"port": 0}, shown="gets a port"),
    Key("parent", "parent", parse_name, shown="parent", export="the Job does not end with another"),
    Key("temporary", "is_temporary", parse_flag, export="set the Job's ttlSecondsAfterFinished"),
)

# What a workload gets from [application], or from the command that submits it.
IMPLIED_KEYS: Final = key_table(
    Key("application", "application", heir=Heir.SESSION),
    Key("logs", "logs", shown={"logs": retention_words}, export="set it in the cluster's log collector"),
    Key("withheld", "withheld", level=KEPT_DATA_LEVEL, shown="withheld secrets", heir=Heir.SESSION),
    Key("--rebuild", "code.rebuild"),
    Key("promote", "code.pinned"),
    Key("is_run_as_submitter", "is_run_as_submitter", shown="runs as its submitter", heir=Heir.SESSION),
    Key("session", "session", further_fields={"session.copy_into": DATABASE_COPY_LEVEL}),
)

# What every managed database shares with services, besides memory.
DATABASE_KEYS: Final = pick(SHARED_KEYS, "cpu", "cpu_limit", *PLACEMENT_KEYS, "spread", "start_timeout", "stop_timeout")
# fmt: on

_TABLES: Final = (SERVICE_KEYS, TASK_KEYS, SHARED_KEYS, IMPLIED_KEYS)
COMMON_KEYS: Final = tuple(dict.fromkeys(key for table in _TABLES for key in table.values()))


def inherited(task: WorkloadSpec, spec: WorkloadSpec, heir: Heir) -> WorkloadSpec:
    """Return `task` with the settings of `spec` that are declared for this heir."""
    for key in COMMON_KEYS:
        if key.heir is heir:
            task = key.inherit(task, spec)
    return task
