"""Adds to workloads' statuses what is not in the tables, and has to be asked of other agents."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from loggos.fleet.agent.databases import database_views
from loggos.fleet.api.closed_ports import with_closed_ports
from loggos.fleet.api.views import Finding, Status

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent


async def with_live_findings(context: Agent, statuses: Sequence[Status]) -> tuple[Status, ...]:
    """Return the statuses, with a finding for each closed port, and for each problem that a database's checks have found."""
    return await _with_database_findings(context, await with_closed_ports(context, statuses))


async def _with_database_findings(context: Agent, statuses: Sequence[Status]) -> tuple[Status, ...]:
    views = await database_views(context, [each.name for each in statuses])
    completed = []
    for status in statuses:
        problems = views[status.name].problems if status.name in views else ()
        added = (Finding(each.kind, f"{each.what}. {each.cause}.", f"{each.remedy}.") for each in problems)
        findings = sorted((*status.findings, *added), key=lambda each: not each.is_problem) if problems else status.findings
        completed.append(replace(status, findings=tuple(findings)))
    return tuple(completed)
