"""Tells the controller how many replicas a rollout may try at once, since only agents know the databases' connections.

fleet/rules/overlap.py has the rules. Without this report, a rollout replaces one replica at a time.
"""

from __future__ import annotations

import asyncio
from typing import Final

from loggos.fleet.agent.agent import Agent
from loggos.fleet.agent.databases import database_views
from loggos.fleet.rules.overlap import decides_overlap, further_replicas, limited_databases
from loggos.fleet.specs.levels import OVERLAP_LEVEL
from loggos.fleet.state.commands import AllowOverlap

RETRY_S: Final = 1.0  # for a database's first measurement, or for room


async def allow_overlap(context: Agent, task_id: int) -> None:
    """Propose the overlap of a rollout as soon as there can be one, for as long as this replica is the one to decide it."""
    machine = context.machine
    while (task := machine.tasks.get(task_id)) is not None:
        if context.log.level < OVERLAP_LEVEL or not decides_overlap(machine, task):
            return
        views = await database_views(context, limited_databases(machine, machine.spec_of(task)))
        workload = machine.workloads.get(task.workload)  # which may have gone meanwhile
        further = further_replicas(machine, workload, views) if workload else 0
        if further:
            await context.propose(AllowOverlap(task.node, context.epoch, task.id, 1 + further))
        await asyncio.sleep(RETRY_S)
