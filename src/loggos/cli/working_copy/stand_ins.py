"""Decides what to deploy on the private node of `loggos fleet local`, which runs an application on a developer's machine.

A *fleet file* describes the application as *workloads*: long-running services, one-off tasks, databases, and a *release command*
that runs before each deployment. The node runs the databases, and the reverse proxy for the application's HTTP routes.
Containers also run there (containers.py).

Programs from a folder run in the terminal, not on the node. For each of them, the node runs a *stand-in*: an idle service with
the same routes, volumes and S3 bucket. The program in the terminal then takes over the stand-in's port and environment variables.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.fleet.fleet_file.tables.proxy import default_proxy
from loggos.fleet.fleet_file.workload import default_spec
from loggos.fleet.managed.registry import is_database
from loggos.fleet.rules.trials import NO_TRIAL_MS
from loggos.fleet.specs.workloads import RELEASE, Kind, VolumeSpec, WorkloadSpec, scoped
from loggos.fleet.state.applications import is_release_command

if TYPE_CHECKING:
    from loggos.fleet.fleet_file.reader import FleetFile

_IDLE: Final = ("sleep", str(2**31 - 1))  # This sleeps for 68 years.
_RELEASE_STAND_IN: Final = "local-release"  # A service cannot have the release command's name.
_COMMAND_STAND_IN: Final = "local-command"


def processes_of(file: FleetFile) -> list[WorkloadSpec]:
    """Return the workloads that are the user's own programs, including tasks and the release command."""
    return [spec for spec in file.specs if spec.application and not is_database(spec)]


def starts_locally(spec: WorkloadSpec) -> bool:
    """Return whether a workload is the release command, or a service with replicas."""
    return is_release_command(spec) or (spec.kind is Kind.SERVICE and bool(spec.count or spec.is_on_every_node))


def model_of(specs: Collection[WorkloadSpec]) -> WorkloadSpec:
    """Return the workload whose variables a command gets: a service with a route, or else any service, or else a task."""
    return min(specs, key=lambda spec: (not spec.routes, spec.kind is not Kind.SERVICE))


def stood_in_for(file: FleetFile, containers: Sequence[WorkloadSpec]) -> dict[str, WorkloadSpec]:
    """Return the workloads that get a stand-in, by its name. `containers` are those that run on the node themselves.

    If they are all the services, one also gets a stand-in, so that a command in the terminal has its variables.
    """
    on_node = {spec.name for spec in containers}
    specs = {_stand_in_name(spec): spec for spec in processes_of(file) if spec.name not in on_node}
    if containers and not any(spec.kind is Kind.SERVICE for spec in specs.values()):
        model = model_of([spec for spec in processes_of(file) if spec.name in on_node])
        specs[scoped(file.application, _COMMAND_STAND_IN)] = replace(model, port=0, routes=(), volumes=(), bucket_url="")
    return specs


def _stand_in_name(spec: WorkloadSpec) -> str:
    return scoped(spec.application, _RELEASE_STAND_IN) if spec.name == scoped(spec.application, RELEASE) else spec.name


def local_specs(file: FleetFile, containers: Sequence[WorkloadSpec], proxy_port: int) -> list[WorkloadSpec]:
    """Return what to deploy: the databases, the `containers`, the stand-ins of all other workloads, and the proxy."""
    databases = [on_one_machine(spec) for spec in file.specs if is_database(spec)]
    names = {spec.name for spec in (*databases, *processes_of(file))}
    stand_ins = [_stand_in(name, spec, names, proxy_port) for name, spec in stood_in_for(file, containers).items()]
    specs = [*databases, *containers, *stand_ins]
    if any(spec.proxied for spec in specs):
        specs.append(replace(default_proxy(), port=proxy_port))
    return specs


def local_volumes(spec: WorkloadSpec) -> tuple[VolumeSpec, ...]:
    """Return a workload's volumes without their sizes."""
    return tuple(VolumeSpec(one.name, path=one.path, is_backed_up=True, is_read_only=one.is_read_only) for one in spec.volumes)


def on_one_machine(spec: WorkloadSpec) -> WorkloadSpec:
    """Return a specification for a single machine: one instance, the default CPU request, and no placement rules or pool."""
    resources = replace(spec.resources, cpu_milli=default_spec("").resources.cpu_milli)
    return replace(spec, count=1, resources=resources, constraints=(), tolerates=(), spread="", queue="", has_pool=False)


def _stand_in(own_name: str, spec: WorkloadSpec, names: set[str], proxy_port: int) -> WorkloadSpec:
    """Return the stand-in of a workload. `names` are the workloads that exist locally, and dependencies on others are dropped.

    The stand-in has no health check, so it keeps its port while the real process restarts or is broken.
    """
    idle = default_spec(own_name)
    is_service = spec.kind is Kind.SERVICE
    return replace(
        idle,
        command=_IDLE,
        count=1,
        # `sleep` needs hardly any CPU or memory.
        resources=replace(idle.resources, cpu_milli=10, memory_mib=32),
        # The stand-in counts as healthy at once.
        timing=replace(idle.timing, healthy_ms=NO_TRIAL_MS),
        application=spec.application,
        environment=spec.environment,
        uses=tuple(name for name in spec.uses if name in names),
        used_roles=spec.used_roles,
        port=spec.port if is_service else 0,
        ports=spec.ports,
        routes=spec.routes,
        body_bytes_max=spec.body_bytes_max,
        silence_ms=spec.silence_ms,
        streams_uploads=spec.streams_uploads,
        streams_responses=spec.streams_responses,
        volumes=local_volumes(spec),
        shared_volumes=tuple(replace(each, is_read_only=False) for each in spec.shared_volumes),
        bucket=spec.bucket,
        bucket_url=f"http://localhost:{proxy_port}" if spec.bucket_url else "",
        bucket_public=spec.bucket_public,
        has_public_wildcard=spec.has_public_wildcard,
    )
