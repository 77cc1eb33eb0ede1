"""Translates a Redis that Loggos runs into Kubernetes manifests: a StatefulSet with one pod of the official Valkey image.

The export of a fleet's workloads calls this, for the Redis itself and for each workload that uses it. `spec` is always the
specification of the Redis. `prefix` begins the names of a client's variables, as QUEUE does in QUEUE_URL. The exported Redis has
no fail-over, because Kubernetes has no standard operator for Redis.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from loggos.fleet.export.dialect import Manifest, literal, object_name, workload_name
from loggos.fleet.managed.redis.names import is_cache
from loggos.fleet.managed.redis.settings import data_settings
from loggos.fleet.specs.uses import REFERENCE
from loggos.fleet.specs.workloads import WorkloadSpec

REDIS_PORT: Final = 6379
IMAGE: Final = "valkey/valkey:8"
_IMAGE_USER: Final = 999  # the user id under which the image runs its server
# The configuration goes through standard input, so that no process has the password in its arguments.
_SCRIPT: Final = 'exec valkey-server - <<END\ndir /data\nrequirepass "$PASSWORD"\n$SETTINGS\nEND\n'


def _password(spec: WorkloadSpec, variable: str) -> Manifest:
    """Return an `env` entry that sets `variable` to the password in the Redis's Kubernetes Secret."""
    return {"name": variable, "valueFrom": {"secretKeyRef": {"name": _secret(spec), "key": "password"}}}


def _secret(spec: WorkloadSpec) -> str:
    """Return the name of the Kubernetes Secret with the password, which the user must create."""
    return object_name(f"{workload_name(spec)}-login")


def manifests(spec: WorkloadSpec) -> list[Manifest]:
    """Return the StatefulSet and the Service of a Redis."""
    assert spec.redis is not None
    name = workload_name(spec)
    labels = {"app.kubernetes.io/name": name}
    memory = f"{spec.resources.memory_mib}Mi"
    own = spec.redis.settings
    if spec.redis.is_durable and not is_cache(own):
        own = (("appendfsync", "always"), *own)  # as for a single replica on the fleet
    settings = "\n".join(map(" ".join, data_settings(spec.resources.memory_mib, own).items()))
    container = {
        "name": "main",
        "image": IMAGE,
        "command": ["sh", "-c", _SCRIPT],
        "env": [_password(spec, "PASSWORD"), {"name": "SETTINGS", "value": literal(settings)}],
        "resources": {"requests": {"cpu": f"{spec.resources.cpu_milli}m", "memory": memory}, "limits": {"memory": memory}},
        "readinessProbe": {"tcpSocket": {"port": REDIS_PORT}},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    pod = {"containers": [container], "securityContext": {"runAsUser": _IMAGE_USER, "fsGroup": _IMAGE_USER}}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": f"{spec.volumes[0].size_mib}Mi"}}}
    stateful_set = {
        "replicas": 1,
        "serviceName": name,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }
    service = {"selector": labels, "ports": [{"name": "main", "port": REDIS_PORT}]}
    return [
        {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": stateful_set},
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": service},
    ]


def address(spec: WorkloadSpec) -> tuple[str, int]:
    """Return the host name and the port of the Redis's Service."""
    return workload_name(spec), REDIS_PORT


def login_references(prefix: str, spec: WorkloadSpec, *, is_only: bool) -> list[Manifest]:
    """Return the `env` entries that give a client the Redis's password, user and URL.

    The password comes first, because Kubernetes expands `$(NAME)` in the URL only from earlier entries.
    """
    url = f"redis://default:$({prefix}_PASSWORD)@{workload_name(spec)}:{REDIS_PORT}/0"
    values = {f"{prefix}_USER": "default", f"{prefix}_URL": url}
    if is_only:  # the workload uses no other Redis
        values["REDIS_URL"] = url
    plain: list[Manifest] = [{"name": name, "value": value} for name, value in values.items()]
    return [_password(spec, f"{prefix}_PASSWORD"), *plain]


def differences(spec: WorkloadSpec) -> Iterator[tuple[str, str]]:
    """Yield what behaves differently on Kubernetes, as pairs of the setting concerned ("" for the whole Redis) and a note."""
    command = f"kubectl create secret generic {_secret(spec)} --from-literal=password=$(openssl rand -hex 16)"
    yield "", f"it becomes one empty pod of {IMAGE}, without TLS or backups: run `{command}` first"
    if spec.count > 1:
        yield "replicas", "it has one replica, so it is down while its pod moves: for fail-over, use an operator for Redis"


def pooled_variables(prefix: str, spec: WorkloadSpec, client: WorkloadSpec, *, is_only: bool) -> dict[str, str]:
    """Return no variables, because a Redis has no pool."""
    return {}


def client_differences(prefix: str, client: WorkloadSpec) -> Iterator[tuple[str, str]]:
    """Yield pairs of a setting and a note, for what a workload that uses the Redis lacks on Kubernetes."""
    name = f"{prefix}_CA_FILE"
    if any(name in REFERENCE.findall(value) for _, value in client.environment):
        yield "env", f"{name} is not set, because that Redis has no TLS"
