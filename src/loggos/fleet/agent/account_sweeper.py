"""Has the node's runner remove the accounts, and so the caches, of applications that have been removed."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from loggos.fleet.agent.launch import account_of, pool_account_of
from loggos.fleet.managed.registry import is_database
from loggos.fleet.runner.interface import RunnerUnavailableError
from loggos.fleet.runner.settings import APPLICATION_PREFIX

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.runner.client import RunnerClient
    from loggos.fleet.state.tables import FleetTables

RETRY_S: Final = 30.0  # while the runner is absent, or still has a task of such an account


def kept_accounts(tables: FleetTables) -> list[str]:
    """Return the accounts of the applications and databases that exist."""
    databases = list(filter(is_database, map(tables.spec_of, tables.workloads)))
    pools = [pool_account_of(spec) for spec in databases if spec.has_pool]
    return [*(APPLICATION_PREFIX + name for name in sorted(tables.applications.keys())), *map(account_of, databases), *pools]


async def sweep_accounts(agent: Agent, runner: RunnerClient) -> None:
    """Run until cancelled. The first sweep covers what was removed while the node was down."""
    kept: set[str] = set()
    has_changed = asyncio.Event()
    agent.on_change.append(lambda: has_changed.set() if kept != set(agent.machine.applications.keys()) else None)
    while not await agent.catch_up():
        pass
    while True:
        has_changed.clear()
        kept = set(agent.machine.applications.keys())
        try:
            is_done = await runner.keep_accounts(kept_accounts(agent.machine))
        except RunnerUnavailableError:  # which the node's monitor reports
            is_done = False
        await (has_changed.wait() if is_done else asyncio.sleep(RETRY_S))
