"""Puts a workload's settings into words, and says how those of two revisions differ."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Final

from msgspec.structs import asdict

from loggos.fleet.api.views import Difference
from loggos.fleet.fleet_file.values import SHELL
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.objectives.goal import goal_of
from loggos.fleet.proxy.service import proxy_options
from loggos.fleet.workloads import Kind, Signal, VolumeSpec, WorkloadSpec

_UNITS: Final = {Signal.CPU: "cores", Signal.REQUESTS: "requests in flight", Signal.LAG: "records of lag"}
_OPTION_UNITS: Final = {"header_timeout": " s", "idle_timeout": " s", "upload_disk": " MiB"}
_TIMES: Final = {
    "start_ms": "start timeout",
    "drain_ms": "drain timeout",
    "stop_ms": "stop timeout",
    "replace_ms": "replaced after",
    "lease_ms": "lease",
    "run_ms": "time limit",
    "healthy_ms": "healthy after",
}


def settings_of(spec: WorkloadSpec, next_run: str = "") -> Iterator[tuple[str, str]]:
    """Yield the labels and values of a workload's settings. Variables' values are left out, since they may be confidential."""
    yield "command", spec.command[-1] if spec.command[:-1] == SHELL else shlex.join(spec.command)
    yield "code", spec.code.archive[:12] if spec.code else ""
    yield "build", spec.build[-1] if spec.build[:-1] == SHELL else shlex.join(spec.build)
    yield "image", (spec.image.reference or spec.image.sha256[:12]) if spec.image else ""
    yield "image port", str(spec.image_port or "")
    resources = spec.resources
    quota = f" (at most {resources.cpu_limit_milli / 1000:g})" if resources.cpu_limit_milli else ""
    gpus = f", {resources.gpus} GPU{'s' * (resources.gpus > 1)}" if resources.gpus else ""
    disk = f", {resources.disk_mib:,} MiB of disk" if resources.disk_mib else ""
    yield "resources", f"{resources.cpu_milli / 1000:g} cores{quota}, {resources.memory_mib:,} MiB{disk}{gpus}"
    yield "placement", ", ".join(filter(None, _placement(spec)))
    if (scaling := spec.autoscale) is not None:
        amount = scaling.target / (1000 if scaling.signal is Signal.CPU else 1)
        target = "its objective" if scaling.signal is Signal.OBJECTIVE else f"{amount:g} {_UNITS[scaling.signal]} for each"
        yield "autoscale", f"{scaling.replicas_min} to {scaling.replicas_max} replicas, aiming at {target}"
    yield "port", str(spec.port or "")
    if (tls := spec.tls) is not None:
        yield "HTTPS", f"port {tls.https_port}, and HTTP on {tls.http_port}{' with a redirect' * tls.redirects}"
        yield "certificates", ", ".join(f"{certificate} with {key}" for certificate, key in tls.certificates)
        yield "ACME", ", ".join(filter(None, (tls.acme.directory, tls.acme.email, tls.acme.ca))) if tls.acme else ""
    yield from managed_of(spec).settings(spec)
    yield "ready", spec.ready
    yield "live", spec.live
    yield "primary", spec.primary
    yield "ports", ", ".join(spec.ports)
    roles = dict(spec.used_roles)
    yield "uses", ", ".join(f"{roles[used]}@{used}" if used in roles else used for used in spec.uses)
    yield "routes", ", ".join(spec.routes) + (f" ({spec.policy})" if spec.routes and spec.policy else "")
    if spec.objective is not None:
        yield "objective", str(goal_of(spec)) + (spec.objective.probe and f", probed at {spec.objective.probe}")
    yield "max body", f"{spec.body_bytes_max:,} bytes" if spec.body_bytes_max else ""
    yield "request timeout", _seconds(spec.silence_ms)
    yield "uploads", "not buffered" if spec.streams_uploads else ""
    yield from ((key.replace("_", " "), value + _OPTION_UNITS.get(key, "")) for key, value in proxy_options(spec).items())
    yield "schedule", f"{spec.cron} ({spec.zone or 'UTC'})" if spec.cron else ""
    yield "next run", next_run
    yield "variables", ", ".join(name for name, _ in spec.environment)
    yield "secrets", ", ".join(f"{secret.name} (version {secret.version})" for secret in spec.secrets)
    yield "volumes", ", ".join(map(_volume, spec.volumes))
    yield "bucket", spec.bucket + (spec.bucket_url and f" at {spec.bucket_url}")
    yield "roles", ", ".join(spec.roles)


def _volume(volume: VolumeSpec) -> str:
    size = f"{volume.size_mib:,} MiB" if volume.size_mib else ""
    details = ", ".join(filter(None, (size, volume.path and f"at {volume.path}", "backed up" * volume.is_backed_up)))
    return volume.name + (details and f" ({details})")


def _placement(spec: WorkloadSpec) -> Iterator[str]:
    yield "never twice at once" if spec.is_exclusive else "on every node" if spec.is_on_every_node else ""
    yield "as a gang" if spec.is_gang else ""
    yield f"queue {spec.queue}" if spec.queue else ""
    yield f"priority {spec.priority}" if spec.priority else ""
    yield from (f"{each.label} {each.test} {' '.join(each.values)}".strip() for each in spec.constraints)
    yield from (f"tolerates {taint}" for taint in spec.tolerates)
    yield f"spread over {spec.spread}" if spec.spread else ""


def minor_settings_of(spec: WorkloadSpec) -> Iterator[tuple[str, str]]:
    """Yield the labels and values of the settings that `settings_of` leaves out."""
    is_counted = not spec.is_on_every_node and spec.autoscale is None
    yield "replicas" if spec.kind is Kind.SERVICE else "tasks per run", str(spec.count) if is_counted else ""
    yield "retries", str(spec.retries or "")
    yield "process limit", str(spec.resources.processes_max)
    yield "requirements", spec.code.lock[:12] if spec.code else ""
    yield "may submit", "yes" if spec.may_submit else ""
    yield "runs as its submitter", "yes" if spec.is_run_as_submitter else ""
    yield "gets a port", "yes" if spec.needs_port else ""
    yield "parent", spec.parent
    if (scaling := spec.autoscale) is not None:
        yield "consumer group", scaling.group
        yield "scales down after", _seconds(scaling.down_after_ms)
    yield from ((_TIMES[field], _seconds(ms)) for field, ms in asdict(spec.timing).items())


def _seconds(ms: int) -> str:
    return f"{ms / 1000:g} s" if ms else ""


def differences(before: WorkloadSpec, after: WorkloadSpec) -> Iterator[Difference]:
    """Yield the settings that differ. Of a variable, this reveals only that its value has changed."""
    old, new = (dict([*settings_of(spec), *minor_settings_of(spec)]) for spec in (before, after))
    for label in new | old:
        if old.get(label, "") != new.get(label, ""):
            yield Difference(label, old.get(label, ""), new.get(label, ""))
    variables = dict(before.environment)
    for name, value in after.environment:
        if variables.get(name, value) != value:
            yield Difference(f"variable {name}", "", "another value")
