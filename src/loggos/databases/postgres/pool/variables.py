"""Completes the variables with a task's pooled address. If that leads to a pool, an earlier step of the launch has added it.

Every client gets them, so that the same code and the same `env` work with and without a pool.
"""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import quote, urlsplit

from loggos.databases.postgres.health.backends import pooled_name
from loggos.databases.postgres.instance.programs import DatabaseError
from loggos.databases.postgres.pool.program import find_pgbouncer
from loggos.fleet.agent.launch import LaunchError
from loggos.fleet.managed.postgres import names
from loggos.fleet.managed.postgres.service import uses_pool
from loggos.fleet.runner.settings import LOOPBACK
from loggos.fleet.specs.uses import REFERENCE, pooled_address_variables, variable_prefix

if TYPE_CHECKING:
    from loggos.fleet.runner.interface import Launch
    from loggos.fleet.specs.workloads import WorkloadSpec


def pooled_variables(database: WorkloadSpec, spec: WorkloadSpec, launch: Launch, url: str, *, is_only: bool) -> dict[str, str]:
    """Return the pooled variables of a client, given its direct `url`. Raises LaunchError."""
    name = database.name
    prefix = variable_prefix(spec, name)
    if not (database.has_pool and uses_pool(spec, name)):
        direct = pooled_address_variables(prefix, LOOPBACK, int(launch.environment[f"{prefix}_PORT"]))
        return direct | names.pooled_url_variables(prefix, url, is_only=is_only)
    address = launch.environment.get(f"{prefix}_POOLED_ADDRESS")
    if address is None:
        try:
            find_pgbouncer()
        except DatabaseError as error:
            raise LaunchError(f"it uses {name}, and {error}") from None
        advice = "If that lasts, the node's runner is of an earlier release: restart it, as `loggos restart` does"
        raise LaunchError(f"the pool of {name} does not run yet. {advice}", is_passing=True)
    login = urlsplit(url).netloc.rpartition("@")[0]
    # The pool is on the same machine, and has TLS with the database.
    query = f"sslmode=disable&application_name={quote(pooled_name(spec))}"
    variables = names.pooled_url_variables(prefix, f"postgresql://{login}@{address}/{names.DATABASE}?{query}", is_only=is_only)
    referenced = {each for _, value in spec.environment for each in REFERENCE.findall(value)}
    if not referenced.isdisjoint(pooled_address_variables(prefix, "", 0)):  # It builds a URL of its own.
        variables["PGAPPNAME"] = pooled_name(spec)
    return variables
