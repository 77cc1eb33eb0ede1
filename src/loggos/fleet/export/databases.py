"""A database as a Cluster of CloudNativePG, which also calls its database and its owner `app`. The data moves as a dump."""

from __future__ import annotations

from typing import Final

from loggos.fleet.export.dialect import Manifest, workload_name
from loggos.fleet.workloads import WorkloadSpec

POSTGRES_PORT: Final = 5432
_SECRET_KEYS: Final = {"URL": "uri", "USER": "username", "PASSWORD": "password", "NAME": "dbname"}


def cluster(spec: WorkloadSpec) -> Manifest:
    """Return the Cluster of a database."""
    assert spec.postgres is not None
    memory = f"{spec.resources.memory_mib}Mi"
    extensions = [f'CREATE EXTENSION IF NOT EXISTS "{name}" CASCADE' for name in spec.postgres.extensions]
    parameters = {"shared_buffers": f"{spec.resources.memory_mib // 4}MB", **dict(spec.postgres.settings)}
    libraries = parameters.pop("shared_preload_libraries", "").replace(",", " ").split()
    body = {
        "instances": spec.count,
        "storage": {"size": f"{spec.volumes[0].size_mib}Mi"},
        "resources": {"requests": {"cpu": f"{spec.resources.cpu_milli}m", "memory": memory}, "limits": {"memory": memory}},
        "postgresql": {
            "parameters": parameters,
            "shared_preload_libraries": libraries,
            "synchronous": {"method": "any", "number": 1} if spec.count > 1 else None,
        },
        "bootstrap": {"initdb": {"postInitApplicationSQL": extensions}},
    }
    return {"apiVersion": "postgresql.cnpg.io/v1", "kind": "Cluster", "metadata": {"name": workload_name(spec)}, "spec": body}


def primary_host(spec: WorkloadSpec) -> str:
    """Return the name of the Service that follows a Cluster's primary."""
    return f"{workload_name(spec)}-rw"


def login_references(prefix: str, spec: WorkloadSpec, *, is_only: bool) -> list[Manifest]:
    """Return the variables with a Cluster's URL and its parts, from the Secret that the operator writes."""
    keys = {f"{prefix}_{part}": key for part, key in _SECRET_KEYS.items()} | ({"DATABASE_URL": "uri"} if is_only else {})
    secret = f"{workload_name(spec)}-app"
    return [{"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": key}}} for name, key in keys.items()]
