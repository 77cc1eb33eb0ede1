"""Derives the settings of a node's pools from the replicated state. The agent sends them to its runner with each change."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING

from loggos.base.errors import ConfigError
from loggos.databases.postgres.access.credentials import Credentials
from loggos.databases.postgres.health.backends import POOLED
from loggos.databases.postgres.instance.programs import DatabaseError
from loggos.databases.postgres.pool.program import find_pgbouncer
from loggos.fleet.agent.launch import pool_account_of
from loggos.fleet.managed.names import SEED_PREFIX
from loggos.fleet.managed.postgres.names import DATABASE, OWNER
from loggos.fleet.managed.postgres.rules import pool_size
from loggos.fleet.managed.postgres.service import POSTGRES, uses_pool
from loggos.fleet.runner.pool_settings import MONITOR, PoolSettings
from loggos.fleet.runner.settings import LOOPBACK
from loggos.fleet.specs.bounds import WORKLOADS_MAX
from loggos.security.sealing import unseal

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.specs.workloads import WorkloadSpec


class NodePools:
    """The pools of one agent's node. `keys` returns the node's keys, and none on a cluster without security."""

    def __init__(self, agent: Agent, keys: Callable[[], Sequence[bytes]]) -> None:
        self._agent = agent
        self._keys = keys
        self._secrets = lru_cache(maxsize=WORKLOADS_MAX)(self._derive)

    def settings_of(self, database: WorkloadSpec) -> PoolSettings | None:
        """Return the settings of a pooled database's PgBouncer, or None if no task here needs it or it cannot run.

        No error is raised, because the start of any task that needs the pool reports the same problem.
        """
        machine = self._agent.machine
        name = database.name
        clients = self._clients_on(self._agent.config.id, name)
        seed = machine.secrets.get((SEED_PREFIX + name, 1))
        if not clients or seed is None:
            return None
        try:
            program = find_pgbouncer()
            credentials, certificate = self._secrets(seed.name, seed.sealed)
        except DatabaseError, ConfigError, OSError:
            return None
        used_roles = {dict(spec.used_roles).get(name, OWNER) for spec in clients.values()}
        roles = credentials.logins(database.database_roles, machine.rotation_of(name)).roles
        passwords = {login.user: login.password for role in roles if role.name in used_roles for login in role.accepted}
        nodes = sum(1 for node in machine.nodes if not node.is_gone and self._clients_on(node.node, name))
        return PoolSettings(
            program=program,
            account=pool_account_of(database),
            port=0,
            clients=sorted(clients),
            database=DATABASE,
            default_name=POOLED,
            size=pool_size(POSTGRES.connections_max(database), nodes, len(passwords)),
            passwords={**passwords, MONITOR: credentials.password(MONITOR)},
            authority=credentials.authority() if certificate else "",
            certificate=certificate,
        )

    def _clients_on(self, node: int, database: str) -> dict[int, WorkloadSpec]:
        machine = self._agent.machine
        specs = {task.id: machine.spec_of(task) for task in machine.tasks_on(node)}
        return {task: spec for task, spec in specs.items() if uses_pool(spec, database)}

    def _derive(self, secret: str, sealed: bytes) -> tuple[Credentials, str]:
        """Return a database's credentials, and a certificate for its pool if the cluster is secured."""
        credentials = Credentials(unseal(secret, sealed, self._keys()))
        return credentials, credentials.certificate([LOOPBACK, "localhost"]) if self._keys() else ""
