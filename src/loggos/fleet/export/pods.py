"""The pod template of a workload. Its container sees the port, the variables and the secret files that a task sees."""

from __future__ import annotations

from typing import Final

from loggos.fleet.export.dialect import Manifest, label_key, literal, node_label, node_requirement, object_name, workload_name
from loggos.fleet.runner.arguments import EXPANDED, expand
from loggos.fleet.workloads import READY_TCP, Kind, Resources, WorkloadSpec

PORT: Final = 8000  # where a workload has no fixed one; each pod has an address of its own
USER_ID: Final = 10_001  # of the Dockerfile's user
SECRETS_FOLDER: Final = "/run/secrets/loggos"
SECRET_KEY: Final = "value"  # under which each Kubernetes Secret holds its one file
SETTINGS_NAME: Final = "loggos"  # an optional ConfigMap with further variables, such as LOGGOS_CLUSTER
UNPUBLISH_S: Final = 10  # A pod gets requests for a moment after its deletion began, so SIGTERM is delayed (kubernetes#43576).
PROBE_PERIOD_S: Final = 2


def seconds(duration_ms: int) -> int:
    """Return a duration in whole seconds, rounded up."""
    return -(-duration_ms // 1_000)


def selector(spec: WorkloadSpec) -> Manifest:
    """Return the labels that select a workload's pods."""
    return {"app.kubernetes.io/name": workload_name(spec)}


def takes_requests(spec: WorkloadSpec) -> bool:
    """Return whether a workload is a service that is known to listen on its port."""
    return spec.kind is Kind.SERVICE and bool(spec.routes or spec.ready or spec.port)


def pod_template(spec: WorkloadSpec, image: str, *, is_built: bool) -> Manifest:
    """Return a workload's pod template. An image that `is_built` from the exported Dockerfile keeps its entry point."""
    drain_s = seconds(spec.timing.drain_ms) if takes_requests(spec) else 0
    requirements = [each for constraint in spec.constraints if (each := node_requirement(constraint))]
    terms = [{"matchExpressions": requirements}] if requirements else []
    sources = [
        {"secret": {"name": object_name(secret.name), "items": [{"key": SECRET_KEY, "path": secret.name}]}}
        for secret in spec.secrets
    ]
    pod = {
        "containers": [_container(spec, image, "args" if is_built else "command", min(drain_s, UNPUBLISH_S))],
        "restartPolicy": "Never" if spec.kind is Kind.TASK else None,
        "activeDeadlineSeconds": seconds(spec.timing.run_ms) or None,
        "terminationGracePeriodSeconds": drain_s + seconds(spec.timing.stop_ms),
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,  # They would add variables such as API_PORT.
        "securityContext": {"runAsNonRoot": is_built or None, "fsGroup": USER_ID if sources else None},
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}},
        "tolerations": [{"key": taint, "operator": "Exists"} for taint in spec.tolerates if label_key(taint)],
        "topologySpreadConstraints": _spread(spec),
        "volumes": [{"name": "secrets", "projected": {"defaultMode": 0o440, "sources": sources}}] if sources else [],
    }
    return {"metadata": {"labels": selector(spec)}, "spec": pod}


def _container(spec: WorkloadSpec, image: str, command_key: str, unpublish_s: int) -> Manifest:
    check = {"tcpSocket": {"port": "main"}} if spec.ready == READY_TCP else {"httpGet": {"path": spec.ready, "port": "main"}}
    variables = _variables(spec)
    references = {name: f"$({name})" for variable in variables if (name := variable["name"]) in EXPANDED}
    return {
        "name": "main",
        "image": image,
        command_key: expand([literal(word) for word in spec.command], references),
        "envFrom": [{"configMapRef": {"name": SETTINGS_NAME, "optional": True}}],
        "env": variables,
        "ports": [{"name": "main", "containerPort": spec.port or PORT}] if takes_requests(spec) else [],
        "resources": _resources(spec.resources),
        "readinessProbe": {**check, "periodSeconds": PROBE_PERIOD_S, "timeoutSeconds": PROBE_PERIOD_S} if spec.ready else None,
        "lifecycle": {"preStop": {"sleep": {"seconds": unpublish_s or None}}},
        "volumeMounts": [{"name": "secrets", "mountPath": SECRETS_FOLDER, "readOnly": True}] if spec.secrets else [],
    }


def _variables(spec: WorkloadSpec) -> list[Manifest]:
    values = {"LOGGOS_HOST": "0.0.0.0", "LOGGOS_SECRETS": SECRETS_FOLDER, **dict(spec.environment), "LOGGOS_WORKLOAD": spec.name}
    fields = {"LOGGOS_NODE": "spec.nodeName"}
    if spec.kind is Kind.SERVICE or spec.needs_port:
        values["PORT"] = str(spec.port or PORT)
    if spec.kind is Kind.TASK:
        values["LOGGOS_TASK_COUNT"] = str(spec.count)
        fields["LOGGOS_TASK_NUMBER"] = "metadata.annotations['batch.kubernetes.io/job-completion-index']"
    variables: list[Manifest] = [{"name": name, "value": literal(value)} for name, value in values.items() if name not in fields]
    variables += [{"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in fields.items()]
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
