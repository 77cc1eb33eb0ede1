"""The pod template of a workload. Its container sees the port, the variables and the secret files that a task sees."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from loggos.fleet.agent.trusted_proxies import needs_list
from loggos.fleet.export.dialect import Manifest, label_key, literal, node_label, node_requirement, object_name, workload_name
from loggos.fleet.export.managed_parts import export_part
from loggos.fleet.fleet_file.values import SHELL
from loggos.fleet.managed.registry import is_database, managed_of
from loggos.fleet.runner.arguments import expand
from loggos.fleet.runner.interface import ALLOWED_PROXIES
from loggos.fleet.specs.uses import REFERENCE, address_variables, split_check, variable_prefix
from loggos.fleet.specs.workloads import READY_TCP, Kind, Resources, VolumeSpec, WorkloadSpec
from loggos.fleet.state.applications import INSTALLER_PREFIX, prefix_of
from loggos.protocols.routes import split_route

PORT: Final = 8000  # where a workload has no fixed one; each pod has an address of its own
NAMED_PORTS: Final = range(8001, 9000)
USER_ID: Final = 10_001  # of the Dockerfile's user
SECRETS_FOLDER: Final = "/run/secrets/loggos"
IMAGE_SECRETS_FOLDER: Final = "/run/secrets"  # for a project's own image, as in the fleet and in Compose
SECRET_KEY: Final = "value"  # under which each Kubernetes Secret holds its one file
SETTINGS_NAME: Final = "loggos"  # an optional ConfigMap with further variables, such as LOGGOS_CLUSTER
UNPUBLISH_S: Final = 10  # A pod gets requests for a moment after its deletion began, so SIGTERM is delayed (kubernetes#43576).
PROBE_PERIOD_S: Final = 2
LIVE_PERIOD_S: Final = 10
COMMAND_CHECK_S: Final = 30  # as in the fleet
_EXEC: Final = re.compile(r"(^|[;&\n] *)exec [\w./]")


def seconds(duration_ms: int) -> int:
    """Return a duration in whole seconds, rounded up."""
    return -(-duration_ms // 1_000)


def selector(spec: WorkloadSpec) -> Manifest:
    """Return the labels that select a workload's pods."""
    return {"app.kubernetes.io/name": workload_name(spec)}


def application_secret(application: str) -> str:
    """Return the name of the Kubernetes Secret that has a key for each of an application's secrets."""
    return object_name(f"{application}-secrets")


def _stored_at(spec: WorkloadSpec, secret: str) -> dict[str, str]:
    if spec.application:
        return {"name": application_secret(spec.application), "key": secret.removeprefix(prefix_of(spec.application))}
    return {"name": object_name(secret), "key": SECRET_KEY}


def _inherited(spec: WorkloadSpec) -> list[Manifest]:
    return [{"name": application_secret(spec.application), "optional": True}] if spec.inherits_secrets else []


def _secret_files(spec: WorkloadSpec) -> list[Manifest]:
    sources = _inherited(spec)
    for secret in spec.secrets:
        stored = _stored_at(spec, secret.name)
        item = {"key": stored["key"], "path": secret.name.removeprefix(prefix_of(spec.application))}
        if not secret.variable.startswith(INSTALLER_PREFIX):
            sources.append({"name": stored["name"], "items": [item]})
    return [{"secret": source} for source in sources]


def keeps_shell(spec: WorkloadSpec) -> bool:
    """Return whether a command needs its shell while it runs. That shell forwards no signal."""
    is_one_program = spec.kind is Kind.SERVICE and re.fullmatch(r"[\w./-]{2,}( [^;&|\n]*)?", "".join(spec.command[-1:]))
    return spec.command[:-1] == SHELL and not is_one_program and not _EXEC.search(spec.command[-1])


def _command(spec: WorkloadSpec) -> tuple[str, ...]:
    if spec.command[:-1] != SHELL or keeps_shell(spec) or _EXEC.search(spec.command[-1]):
        return spec.command
    return (*SHELL, f"exec {spec.command[-1]}")


def takes_requests(spec: WorkloadSpec) -> bool:
    """Return whether a workload is a service that is known to listen on its port."""
    return spec.kind is Kind.SERVICE and bool(spec.routes or spec.ready or spec.port or spec.image_port)


def pod_ports(spec: WorkloadSpec) -> dict[str, int]:
    """Return the ports on which a pod listens by name, with "" for $PORT."""
    main = spec.image_port or spec.port or PORT
    return {"": main, **dict(zip(spec.ports, (port for port in NAMED_PORTS if port not in (main, spec.port)), strict=False))}


def service_ports(spec: WorkloadSpec) -> dict[str, int]:
    """Return the ports of a workload's Service, by the same names."""
    return pod_ports(spec) | {"": spec.port or 80}


def claim_name(volume: VolumeSpec) -> str:
    """Return the name of a volume's claim, which cannot be that of the pod's secrets."""
    return object_name(f"volume-{volume.name}")


def _mount_path(volume: VolumeSpec) -> str:
    return volume.path or f"/volumes/{volume.name}"


def _volume_mount(volume: VolumeSpec) -> Manifest:
    return {"name": claim_name(volume), "mountPath": _mount_path(volume)} | ({"readOnly": True} if volume.is_read_only else {})


def _shared_claim(spec: WorkloadSpec, volume: VolumeSpec) -> Manifest:
    """Return a pod's reference to the claim that the StatefulSet of a volume's owner creates for its first pod."""
    owner = workload_name(replace(spec, name=volume.owner, volumes=(volume,)))
    return {"name": claim_name(volume), "persistentVolumeClaim": {"claimName": f"{claim_name(volume)}-{owner}-0"}}


def pod_template(spec: WorkloadSpec, image: str, *, is_built: bool, used: Sequence[WorkloadSpec] = ()) -> Manifest:
    """Return the pod template of a workload that uses the services `used`.

    An image that `is_built` from the exported Dockerfile keeps its entry point.
    """
    drain_s = seconds(spec.timing.drain_ms) if takes_requests(spec) else 0
    requirements = [each for constraint in spec.constraints if (each := node_requirement(constraint))]
    terms = [{"matchExpressions": requirements}] if requirements else []
    sources = _secret_files(spec)
    secrets = [{"name": "secrets", "projected": {"defaultMode": 0o440, "sources": sources}}] if sources else []
    pod = {
        "containers": [_container(spec, image, is_built, min(drain_s, UNPUBLISH_S), used)],
        "restartPolicy": "Never" if spec.kind is Kind.TASK else None,
        "activeDeadlineSeconds": seconds(spec.timing.run_ms) or None,
        "terminationGracePeriodSeconds": drain_s + seconds(spec.timing.stop_ms),
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,  # They would add variables such as API_PORT.
        "securityContext": {"runAsNonRoot": is_built or None, "fsGroup": USER_ID if sources or spec.mounts else None},
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}},
        "tolerations": [{"key": taint, "operator": "Exists"} for taint in spec.tolerates if label_key(taint)],
        "topologySpreadConstraints": _spread(spec),
        "volumes": [*secrets, *(_shared_claim(spec, each) for each in spec.shared_volumes)],
    }
    return {"metadata": {"labels": selector(spec)}, "spec": pod}


def numeric_user(spec: WorkloadSpec) -> list[int]:
    """Return the numbers of a workload's `user` and perhaps its group, or none if it has a name, which Kubernetes cannot use."""
    return [int(each) for each in spec.user.split(":")] if re.fullmatch(r"[0-9]+(:[0-9]+)?", spec.user) else []


def _container(spec: WorkloadSpec, image: str, is_built: bool, unpublish_s: int, used: Sequence[WorkloadSpec]) -> Manifest:
    secrets = [{"secretRef": each} for each in _inherited(spec)]
    secrets_folder = SECRETS_FOLDER if is_built else IMAGE_SECRETS_FOLDER
    variables = _variables(spec, used, secrets_folder)
    mounts: list[Manifest] = [{"name": "secrets", "mountPath": secrets_folder, "readOnly": True}] if _secret_files(spec) else []
    references = {str(each["name"]): f"$({each['name']})" for each in variables}
    command = expand([literal(word) for word in _command(spec)], references, spec.ports)
    live_timing = {"initialDelaySeconds": seconds(spec.timing.start_ms), "periodSeconds": LIVE_PERIOD_S}
    return {
        "name": "main",
        "image": image,
        "command": None if is_built else command,
        "args": command if is_built else [literal(word) for word in spec.arguments or ()],
        "workingDir": spec.workdir or None,
        "stdin": spec.is_stdin_open or None,
        "securityContext": dict(zip(("runAsUser", "runAsGroup"), numeric_user(spec), strict=False)),
        "envFrom": [{"configMapRef": {"name": SETTINGS_NAME, "optional": True}}, *secrets],
        "env": variables,
        "ports": [{"name": "main", "containerPort": pod_ports(spec)[""]}] if takes_requests(spec) else [],
        "resources": _resources(spec.resources),
        "readinessProbe": _probe(spec, spec.ready, spec.ready_command),
        "livenessProbe": _probe(spec, spec.live, spec.live_command, **live_timing),
        "lifecycle": {"preStop": {"sleep": {"seconds": unpublish_s or None}}},
        "volumeMounts": [*mounts, *map(_volume_mount, spec.mounts)],
    }


def _probe(spec: WorkloadSpec, check: str, command: Sequence[str], **settings: int) -> Manifest | None:
    """Return the probe for a check. It sends the route's host, because Django rejects a pod's address."""
    if command:
        return {"exec": {"command": list(command)}, "periodSeconds": PROBE_PERIOD_S, "timeoutSeconds": COMMAND_CHECK_S} | settings
    name, check = split_check(check)
    port = "main" if takes_requests(spec) and not name else pod_ports(spec)[name]
    hosts = [route.host for route in map(split_route, spec.routes) if route.host and not route.is_wildcard]
    request = {"path": check, "port": port, "httpHeaders": [{"name": "Host", "value": host} for host in hosts[:1]]}
    action: Manifest = {"tcpSocket": {"port": port}} if check == READY_TCP else {"httpGet": request}
    return {**action, "periodSeconds": PROBE_PERIOD_S, "timeoutSeconds": PROBE_PERIOD_S, **settings} if check else None


def _addresses(spec: WorkloadSpec, used: Sequence[WorkloadSpec]) -> list[Manifest]:
    """Return the variables through which a workload finds what it uses."""
    kinds = list(map(managed_of, used))
    variables = []
    for each in (each for each in used if is_database(each) and each.name not in dict(spec.used_roles)):
        is_only = kinds.count(managed_of(each)) == 1
        variables += export_part(managed_of(each)).login_references(variable_prefix(spec, each.name), each, is_only=is_only)
    for each in used:
        host, ports = workload_name(each), service_ports(each)
        if is_database(each):
            host, port = export_part(managed_of(each)).address(each)
            ports = {"": port}
        values = address_variables(variable_prefix(spec, each.name), host, ports)
        if is_database(each):
            is_only = kinds.count(managed_of(each)) == 1
            part = export_part(managed_of(each))
            values |= part.pooled_variables(variable_prefix(spec, each.name), each, spec, is_only=is_only)
        variables += [{"name": name, "value": value} for name, value in values.items()]
    return variables


def _variables(spec: WorkloadSpec, used: Sequence[WorkloadSpec], secrets_folder: str) -> list[Manifest]:
    """Return a container's variables. Those that refer to others come last, since Kubernetes expands only earlier ones."""
    variables = {each["name"]: each for each in (*_addresses(spec, used), *_own_variables(spec, secrets_folder))}
    paths = {volume.variable: _mount_path(volume) for volume in spec.mounts}
    for name, written in spec.environment:
        value = expand([written], paths)[0]
        if value != written:
            variables[name] |= {"value": literal(value)}
        if spec.uses and REFERENCE.search(value):
            variables[name] = variables.pop(name) | {"value": REFERENCE.sub(r"$(\1)", literal(value))}
    return list(variables.values())


def _own_variables(spec: WorkloadSpec, secrets_folder: str) -> list[Manifest]:
    values = {"LOGGOS_HOST": "0.0.0.0", "LOGGOS_BIND_HOST": "0.0.0.0", "LOGGOS_SECRETS": secrets_folder}
    if needs_list(spec):
        values[ALLOWED_PROXIES] = "*"  # the pods of an ingress controller have no fixed addresses
    values |= {**dict(spec.environment), "LOGGOS_WORKLOAD": spec.name}
    if keeps_shell(spec):
        values["TINI_KILL_PROCESS_GROUP"] = "1"
    fields = {"LOGGOS_NODE": "spec.nodeName"}
    if spec.kind is Kind.SERVICE or spec.needs_port:
        values |= {f"PORT_{name.upper()}" if name else "PORT": str(port) for name, port in pod_ports(spec).items()}
    values |= {volume.variable: _mount_path(volume) for volume in spec.mounts}
    if spec.volumes:
        fields["LOGGOS_REPLICA"] = "metadata.labels['apps.kubernetes.io/pod-index']"
    if spec.kind is Kind.TASK:
        values["LOGGOS_TASK_COUNT"] = str(spec.count)
        fields["LOGGOS_TASK_NUMBER"] = "metadata.annotations['batch.kubernetes.io/job-completion-index']"
    variables: list[Manifest] = [{"name": name, "value": literal(value)} for name, value in values.items() if name not in fields]
    variables += [{"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in fields.items()]
    for secret in spec.secrets:
        if secret.variable and not secret.variable.startswith(INSTALLER_PREFIX):
            variables.append({"name": secret.variable, "valueFrom": {"secretKeyRef": _stored_at(spec, secret.name)}})
    return variables


def _resources(resources: Resources) -> Manifest:
    """Return the requests and the limits. As in the fleet, CPU has a limit only if one was asked for (kubernetes#67577)."""
    memory = f"{resources.memory_mib}Mi"
    cpu_limit = f"{resources.cpu_limit_milli}m" if resources.cpu_limit_milli else None
    disk = f"{resources.disk_mib}Mi" if resources.disk_mib else None
    return {
        "requests": {"cpu": f"{resources.cpu_milli}m", "memory": memory},
        "limits": {"cpu": cpu_limit, "memory": memory, "ephemeral-storage": disk, "nvidia.com/gpu": resources.gpus or None},
    }


def _spread(spec: WorkloadSpec) -> list[Manifest]:
    key = node_label(spec.spread or "node")
    if key is None or spec.is_on_every_node or (spec.count <= 1 and spec.autoscale is None):
        return []
    pods = {"matchLabels": selector(spec)}
    return [{"maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": pods}]
