"""Translates a PostgreSQL database of Loggos into Kubernetes manifests, as a Cluster of the operator CloudNativePG.

The export of a *fleet file*, in which the user declares workloads and databases, calls these functions. `spec` is always the
database's specification. A client workload gets its login in environment variables whose names begin with `prefix`.

CloudNativePG calls its database and that database's owner `app`, as Loggos does. The data is not exported: the user moves it as a
dump.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from loggos.fleet.export.dialect import Manifest, workload_name
from loggos.fleet.managed.postgres.names import pooled_url_variables
from loggos.fleet.managed.postgres.role_rules import DEFAULT_PRIVILEGES, GROUPS, READS, WRITES
from loggos.fleet.managed.postgres.rules import pool_size
from loggos.fleet.managed.postgres.service import POSTGRES, uses_pool
from loggos.fleet.runner.pool_settings import CLIENTS_MAX, PREPARED_MAX
from loggos.fleet.specs.uses import REFERENCE, pooled_address_variables
from loggos.fleet.specs.workloads import WorkloadSpec

POSTGRES_PORT: Final = 5432
_API_VERSION: Final = "postgresql.cnpg.io/v1"
# This maps the suffix of each of a client's variables to its key in the operator's Secret.
_SECRET_KEYS: Final = {"URL": "uri", "USER": "username", "PASSWORD": "password", "NAME": "dbname"}


def manifests(spec: WorkloadSpec) -> list[Manifest]:
    """Return the Cluster of a database."""
    assert spec.postgres is not None
    memory = f"{spec.resources.memory_mib}Mi"
    extensions = [f'CREATE EXTENSION IF NOT EXISTS "{name}" CASCADE' for name in spec.postgres.extensions]
    # As under Loggos, shared_buffers is a quarter of the memory unless the user has set it.
    parameters = {"shared_buffers": f"{spec.resources.memory_mib // 4}MB", **dict(spec.postgres.settings)}
    libraries = parameters.pop("shared_preload_libraries", "").replace(",", " ").split()
    roles = [_role(spec, name, access) for name, access in spec.database_roles]
    groups = [f'CREATE ROLE "{READS}"', f'CREATE ROLE "{WRITES}"', *DEFAULT_PRIVILEGES] if roles else []
    body = {
        "instances": spec.count,
        "storage": {"size": f"{spec.volumes[0].size_mib}Mi"},
        "resources": {"requests": {"cpu": f"{spec.resources.cpu_milli}m", "memory": memory}, "limits": {"memory": memory}},
        "postgresql": {
            "parameters": parameters,
            "shared_preload_libraries": libraries,
            "synchronous": {"method": "any", "number": 1} if spec.count > 1 else None,
        },
        "managed": {"roles": roles} if roles else None,
        "bootstrap": {"initdb": {"postInitApplicationSQL": extensions + groups}},
    }
    cluster: Manifest = {"apiVersion": _API_VERSION, "kind": "Cluster", "metadata": {"name": workload_name(spec)}, "spec": body}
    return [cluster, _pooler(spec)] if spec.has_pool else [cluster]


def _pooler(spec: WorkloadSpec) -> Manifest:
    """Return the operator's PgBouncer for a database, whose Service has the same name."""
    size = pool_size(POSTGRES.connections_max(spec), spec.count, users=1)
    parameters = {"default_pool_size": size, "max_client_conn": CLIENTS_MAX, "max_prepared_statements": PREPARED_MAX}
    pgbouncer = {"poolMode": "transaction", "parameters": {name: str(value) for name, value in parameters.items()}}
    body = {"cluster": {"name": workload_name(spec)}, "instances": spec.count, "type": "rw", "pgbouncer": pgbouncer}
    return {"apiVersion": _API_VERSION, "kind": "Pooler", "metadata": {"name": f"{workload_name(spec)}-pooler"}, "spec": body}


def pooled_variables(prefix: str, spec: WorkloadSpec, client: WorkloadSpec, *, is_only: bool) -> dict[str, str]:
    """Return the variables with a database's pooled address. They refer to those of `login_references`."""
    host = f"{workload_name(spec)}-pooler" if spec.has_pool and uses_pool(client, spec.name) else address(spec)[0]
    variables = pooled_address_variables(prefix, host, POSTGRES_PORT)
    if spec.name in dict(client.used_roles):
        return variables
    url = f"postgresql://$({prefix}_USER):$({prefix}_PASSWORD)@{host}:{POSTGRES_PORT}/$({prefix}_NAME)"
    return variables | pooled_url_variables(prefix, url, is_only=is_only)


def _role(spec: WorkloadSpec, name: str, access: str) -> Manifest:
    """Return the operator's declaration of a role whose `access` is "read", "write" or "replication"."""
    login = {"login": True, "replication": access == "replication", "passwordSecret": {"name": _secret_of(spec, name)}}
    return {"name": name, "ensure": "present", "inRoles": list(GROUPS[access]), **login}


def _secret_of(spec: WorkloadSpec, role: str) -> str:
    """Return the name of the Secret with a role's password. Kubernetes allows no underscore in it, and no final hyphen."""
    return f"{workload_name(spec)}-role-{role.replace('_', '-').rstrip('-')}"


def address(spec: WorkloadSpec) -> tuple[str, int]:
    """Return the name and the port of the Service that follows a Cluster's primary."""
    return f"{workload_name(spec)}-rw", POSTGRES_PORT


def login_references(prefix: str, spec: WorkloadSpec, *, is_only: bool) -> list[Manifest]:
    """Return the variables with a Cluster's URL and its parts, from the Secret that the operator writes."""
    keys = {f"{prefix}_{part}": key for part, key in _SECRET_KEYS.items()}
    if is_only:  # the workload uses no other database
        keys["DATABASE_URL"] = "uri"
    secret = f"{workload_name(spec)}-app"
    return [{"name": name, "valueFrom": {"secretKeyRef": {"name": secret, "key": key}}} for name, key in keys.items()]


def differences(spec: WorkloadSpec) -> Iterator[tuple[str, str]]:
    """Yield what behaves differently under the operator, as pairs of a key of the fleet file (or "") and a sentence."""
    yield "", "it becomes a Cluster of CloudNativePG: install that operator, and set the version, placement and backups there"
    yield "", f"it starts empty: before the other objects are applied, load the output of `loggos db dump {spec.name}` as app"
    for name, _ in spec.database_roles:
        yield "roles", f"{name} has no password until you create the basic-auth Secret {_secret_of(spec, name)} for it"


def client_differences(prefix: str, client: WorkloadSpec) -> Iterator[tuple[str, str]]:
    """Yield a pair like those of `differences` for each variable that `client` refers to, and that Kubernetes will not set."""
    referenced = {name for _, value in client.environment for name in REFERENCE.findall(value)}
    if (name := f"{prefix}_TLS_MODE") in referenced:
        yield "env", f"{name} is not set: write verify-full in its place"
    if (name := f"{prefix}_POOLED_PORT") in referenced:
        yield "env", f"{name} belongs to another host than {prefix}_HOST: use {prefix}_POOLED_ADDRESS"
    if (name := f"{prefix}_CA_FILE") in referenced:
        yield "env", f"{name} is not set: mount ca.crt from the Secret that CloudNativePG names CLUSTER-ca, and use its path"
