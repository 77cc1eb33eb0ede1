"""Turns the tables [service.NAME] and [task.NAME] into specifications, and holds the defaults that users see."""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.fleet.bounds import COMMAND_ROWS_MAX, COUNT_MAX, GPUS_MAX, LEASE_MS_MIN
from loggos.fleet.buckets import bucket_problem, bucket_url_problem
from loggos.fleet.fleet_file import values
from loggos.fleet.fleet_file.addresses import read_check, read_ports, read_used_roles, read_uses
from loggos.fleet.fleet_file.objective import read_objective
from loggos.fleet.fleet_file.section import Section
from loggos.fleet.fleet_file.values import parse_cpu, parse_duration, parse_flag, parse_memory, parse_name, parse_word, shown
from loggos.fleet.fleet_file.volumes import read_volumes
from loggos.fleet.secrets.variables import variable_problem
from loggos.fleet.trials import NO_TRIAL_MS
from loggos.fleet.workloads import (
    READY_TCP,
    Autoscale,
    Kind,
    Pairs,
    Resources,
    SecretRef,
    Signal,
    Timing,
    WorkloadSpec,
)

RETRIES_MAX: Final = 100  # a task that needs more is a service
PRIORITY_MAX: Final = 1_000_000
PROCESSES_MAX: Final = 1 << 22  # the most process ids that Linux has
TARGET_MAX: Final = 10**12  # requests or records per replica: far more than any, and well within 64 bits

RESOURCE_KEYS: Final = ("cpu", "cpu_limit", "memory", "disk", "processes")
TIMING_KEYS: Final = ("start_timeout", "drain_timeout", "stop_timeout", "replace_after", "lease")
PLACEMENT_KEYS: Final = ("queue", "priority", "constraints", "tolerates")
REQUEST_KEYS: Final = ("max_body", "request_timeout")  # of a service and of [proxy]
SHARED_KEYS: Final = (
    "code", "image", "env", "secrets", "roles", "may_submit", *RESOURCE_KEYS, "gpus", *PLACEMENT_KEYS, "spread", *TIMING_KEYS,
    "python", "requirements", "stop_signal", "bucket", "bucket_url", "uses",
)  # fmt: skip
SERVICE_KEYS: Final = (
    "command", "replicas", "singleton", "every_node", "autoscale", "port", "ports", "primary", "route", "policy",
    "ready", "live", "healthy_after", *REQUEST_KEYS, "buffer_uploads", "image_port", "volumes", "objective",
)  # fmt: skip
TASK_KEYS: Final = ("command", "count", "gang", "cron", "zone", "overlap", "retries", "timeout", "port", "parent", "temporary")
_SIGNALS: Final = {"objective": Signal.OBJECTIVE, "cpu": Signal.CPU, "requests": Signal.REQUESTS, "lag": Signal.LAG}
AUTOSCALE_KEYS: Final = ("min", "max", *_SIGNALS, "group", "down_after")


def default_timing() -> Timing:
    """Return the timing of a workload that sets none. A node that restarts within 15 s keeps its tasks."""
    return Timing(start_ms=60_000, drain_ms=30_000, stop_ms=10_000, replace_ms=18_000, lease_ms=30_000)


def default_resources() -> Resources:
    """Return what each task of a workload reserves by default. Threads count as processes."""
    return Resources(cpu_milli=100, memory_mib=256, processes_max=1_024)


def read_service(name: str, section: Section) -> WorkloadSpec:
    """Return the specification of a service, without its code and image."""
    _check_keys(section, SERVICE_KEYS, TASK_KEYS, "task")
    is_singleton = section.get("singleton", parse_flag, False)
    is_on_every_node = section.get("every_node", parse_flag, False)
    replicas = section.integer("replicas", 0, COUNT_MAX, 1)
    autoscale = _read_autoscale(section.table("autoscale")) if "autoscale" in section else None
    sets_count = {
        "singleton": is_singleton,
        "every_node": is_on_every_node,
        "autoscale": autoscale is not None,
        "replicas": "replicas" in section and not (is_singleton and replicas == 1),
    }
    rivals = [key for key in section.values if sets_count.get(key)]
    if len(rivals) > 1:
        raise section.error(rivals[1], f"contradicts {rivals[0]}, which also sets the number of replicas: keep one of them")
    routes = section.each("route", values.parse_route)
    if "policy" in section and not routes:
        raise section.error("policy", "only the proxy uses a policy, and the service has no route: add route, or remove policy")
    for key in () if routes else (*REQUEST_KEYS, "buffer_uploads", "objective"):
        if key in section:
            raise section.error(key, f"only the proxy uses this key, and the service has no route: add route, or remove {key}")
    if autoscale is not None and autoscale.signal in (Signal.REQUESTS, Signal.OBJECTIVE) and not routes:
        raise section.error("autoscale", "the proxy counts the requests, and the service has no route: add route, or use cpu")
    return replace(
        read_shared(name, Kind.SERVICE, section, is_exclusive=is_singleton),
        count=autoscale.replicas_min if autoscale else replicas,
        is_on_every_node=is_on_every_node,
        autoscale=autoscale,
        volumes=read_volumes(section),
        port=section.integer("port", 1, 65_535, 0),
        image_port=_read_image_port(section),
        ready=read_check(section, "ready", READY_TCP if routes else ""),
        live=read_check(section, "live"),
        primary=read_check(section, "primary"),
        ports=read_ports(section),
        routes=routes,
        body_bytes_max=section.get("max_body", values.parse_size, 0),
        silence_ms=section.get("request_timeout", values.parse_timeout, 0),
        streams_uploads=not section.get("buffer_uploads", parse_flag, True),
        policy=section.get("policy", parse_word, ""),
        objective=read_objective(section),
    )


def _read_image_port(section: Section) -> int:
    if "image_port" in section and "image" not in section:
        raise section.error("image_port", "the service has no image: listen on $PORT, or set port")
    return 0 if section.values.get("image_port") is False else section.integer("image_port", 1, 65_535, 0)


def read_task(name: str, section: Section) -> WorkloadSpec:
    """Return the specification of a batch task, without its code and image."""
    _check_keys(section, TASK_KEYS, SERVICE_KEYS, "service")
    cron = section.get("cron", values.parse_cron, "")
    if "zone" in section and not cron:
        raise section.error("zone", 'a time zone needs cron; to choose nodes, write constraints = ["zone = a"]')
    is_temporary = section.get("temporary", parse_flag, False)
    if is_temporary and cron:
        raise section.error("temporary", "contradicts cron, since a temporary task is dropped after its run: keep one of them")
    asks_for_any_port = isinstance(section.values.get("port"), bool)
    port = 0 if asks_for_any_port else section.integer("port", 1, 65_535, 0)
    count = section.integer("count", 1, COUNT_MAX, 1)
    is_gang = section.get("gang", parse_flag, False)
    if is_gang and count > COMMAND_ROWS_MAX:
        raise section.error("count", f"a gang can have at most {COMMAND_ROWS_MAX} tasks: lower count, or remove gang")
    return replace(
        read_shared(name, Kind.TASK, section, is_exclusive=not section.get("overlap", parse_flag, not cron)),
        count=count,
        is_gang=is_gang,
        cron=cron,
        zone=section.get("zone", values.parse_zone, ""),
        retries=section.integer("retries", 0, RETRIES_MAX, 0),
        port=port,
        needs_port=bool(section.values.get("port")),
        parent=section.get("parent", parse_name, ""),
        is_temporary=is_temporary,
    )


def _check_keys(section: Section, own: tuple[str, ...], others: tuple[str, ...], other_kind: str) -> None:
    for key in section.values:
        if key in others and key not in (*own, "count", "replicas"):
            raise section.error(key, f"only a {other_kind} has this key: remove it, or make this a [{other_kind}.NAME]")
    section.check_keys((*own, *SHARED_KEYS))


def read_shared(name: str, kind: Kind, section: Section, *, is_exclusive: bool = False) -> WorkloadSpec:
    timing = _read_timing(section)
    if is_exclusive and timing.lease_ms < LEASE_MS_MIN:
        raise section.error("lease", f"is too short to be renewed in time: use at least {LEASE_MS_MIN / 1_000:g}s")
    bucket = section.get("bucket", _parse_bucket, "")
    bucket_url = section.get("bucket_url", _parse_bucket_url, "")
    if name and "bucket_url" in section.values and not bucket:
        raise section.error("bucket_url", 'the workload has no bucket: add one, such as bucket = "shop-uploads"')
    return WorkloadSpec(
        name=name,
        kind=kind,
        is_exclusive=is_exclusive,
        command=section.get("command", values.parse_command, ()),
        resources=_read_resources(section),
        timing=timing,
        environment=_read_environment(section),
        secrets=read_secrets(section, _read_environment(section)),
        roles=tuple(sorted(section.each("roles", parse_word))),
        may_submit=section.get("may_submit", parse_flag, False),
        queue=section.get("queue", parse_name, ""),
        priority=section.integer("priority", -PRIORITY_MAX, PRIORITY_MAX, 0),
        constraints=section.each("constraints", values.parse_constraint),
        tolerates=section.each("tolerates", parse_word),
        spread=section.get("spread", parse_word, ""),
        stop_signal=section.get("stop_signal", values.parse_signal, ""),
        uses=read_uses(name, section),
        used_roles=read_used_roles(name, section),
        bucket=bucket,
        bucket_url=bucket and bucket_url,
    )


def _parse_bucket(value: object) -> str:
    name = values.parse_text(value)
    if problem := bucket_problem(name):
        raise InputError(problem)
    return name


def _parse_bucket_url(value: object) -> str:
    """Return the URL as a browser sends its host, which is signed: in lower case, and without the scheme's own port."""
    url = values.parse_text(value).lower().removesuffix("/")
    if problem := bucket_url_problem(url):
        raise InputError(problem)
    return url.removesuffix(":443" if url.startswith("https:") else ":80")


def _read_resources(section: Section) -> Resources:
    default = default_resources()
    limit_milli = section.get("cpu_limit", parse_cpu, 0)
    cpu_milli = section.get("cpu", parse_cpu, min(default.cpu_milli, limit_milli or default.cpu_milli))
    if 0 < limit_milli < cpu_milli:
        raise section.error("cpu_limit", f"is less than the {cpu_milli / 1_000:g} cores of cpu: raise it, or lower cpu")
    return Resources(
        cpu_milli=cpu_milli,
        memory_mib=section.get("memory", parse_memory, default.memory_mib),
        processes_max=section.integer("processes", 1, PROCESSES_MAX, default.processes_max),
        cpu_limit_milli=limit_milli,
        gpus=section.integer("gpus", 0, GPUS_MAX, 0),
        disk_mib=section.get("disk", values.parse_disk, 0),
    )


def _read_timing(section: Section) -> Timing:
    def positive(key: str, default_ms: int) -> int:
        duration_ms = section.get(key, parse_duration, default_ms)
        if duration_ms == 0 and key in section:
            raise section.error(key, "must be longer than 0: raise it, or remove the key")
        return duration_ms

    default = default_timing()
    return Timing(
        start_ms=positive("start_timeout", default.start_ms),
        drain_ms=section.get("drain_timeout", parse_duration, default.drain_ms),
        stop_ms=section.get("stop_timeout", parse_duration, default.stop_ms),
        replace_ms=section.get("replace_after", parse_duration, default.replace_ms),
        lease_ms=positive("lease", default.lease_ms),
        run_ms=positive("timeout", 0),
        healthy_ms=max(section.get("healthy_after", parse_duration, 0), NO_TRIAL_MS) if "healthy_after" in section else 0,
    )


def _read_environment(section: Section) -> Pairs:
    """Return the variables of [defaults] and of the workload, whose own take precedence."""
    variables = dict(_read_environment(section.defaults)) if section.defaults else {}
    table = section.table("env")
    variables.update(table.get(name, partial(values.parse_variable, name), ("", "")) for name in table.values)
    return tuple(sorted(variables.items()))


def _read_autoscale(section: Section) -> Autoscale:
    section.check_keys(AUTOSCALE_KEYS)
    by_objective = section.get("objective", parse_flag, False)
    signals = [key for key in section.values if key in _SIGNALS and (by_objective or key != "objective")]
    if len(signals) != 1:
        raise section.error(
            "", "set exactly one of cpu, requests and lag to the amount that each replica should handle, or objective = true"
        )
    if "max" not in section:
        raise section.error("", "the key max is missing: set it to the most replicas that may run")
    signal = _SIGNALS[signals[0]]
    if (signal is Signal.LAG) != ("group" in section):
        raise section.error("group", "lag and group go together: set group to the consumer group whose lag is measured")
    replicas_min = section.integer("min", 1, COUNT_MAX, 1)
    return Autoscale(
        signal=signal,
        target=1 if by_objective else section.get("cpu", parse_cpu, 0) or section.integer(signals[0], 1, TARGET_MAX, 0),
        replicas_min=replicas_min,
        replicas_max=section.integer("max", replicas_min, COUNT_MAX, 0),
        group=section.get("group", values.parse_text, ""),
        down_after_ms=max(section.get("down_after", parse_duration, 0), "down_after" in section),  # 0 would mean the default
    )


def check_defaults(section: Section) -> None:
    """Raise InputError for a mistake in [defaults], even in a key that every workload overrides."""
    section.check_keys(SHARED_KEYS)
    read_shared("", Kind.SERVICE, section)


def read_secrets(section: Section, environment: Pairs) -> tuple[SecretRef, ...]:
    """Return the secrets of a workload whose `env` is `environment`, sorted by name. Raises InputError."""
    written: object = section.get("secrets", lambda value: value, None)
    if not isinstance(written, dict):
        return tuple(SecretRef(name) for name in sorted(section.each("secrets", parse_word)))
    return section.get("secrets", lambda _: _parse_variables(written, environment), ())


def _parse_variables(table: dict[str, object], environment: Pairs) -> tuple[SecretRef, ...]:
    variables: dict[str, str] = {}  # by secret
    for variable, name in table.items():
        if problem := variable_problem(variable):
            raise InputError(f"a secret cannot be the variable {shown(variable)}: {problem}")
        if variable in dict(environment):
            raise InputError(f"{variable} is also set in env: keep one of them")
        if (other := variables.setdefault(parse_word(name), variable)) != variable:
            raise InputError(f"{other} and {variable} name the same secret: set a secret for each")
    return tuple(SecretRef(name, variable=variable) for name, variable in sorted(variables.items()))
