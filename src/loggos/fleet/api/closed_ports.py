"""Asks all agents for the TCP routes on whose ports their proxies cannot listen."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.fleet.agent.endpoints import CLOSED_PORTS
from loggos.fleet.agent.messages import AgentUnreachableError
from loggos.fleet.api.views import Finding, Status
from loggos.protocols.routes import split_route

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

ASK_TIMEOUT_S: Final = 1.0
_ADVICE: Final = "Free the port, or choose another. The proxy keeps trying."


async def with_closed_ports(context: Agent, statuses: Sequence[Status]) -> tuple[Status, ...]:
    """Return the statuses with a finding for each closed port. This sends no message unless one of them has a TCP route."""
    machine = context.machine
    rows = [machine.workloads.get(status.name) for status in statuses]
    specs = [machine.spec_of(row) for row in rows if row and not row.is_stopped]
    services = {port: spec.name for spec in specs for route in spec.routes if (port := split_route(route).port)}
    if not services:
        return tuple(statuses)
    nodes = [node.node for node in machine.nodes if node.is_live]
    replies = await asyncio.gather(*(_ask(context, node, list(services)) for node in nodes))
    findings: dict[str, list[Finding]] = {}
    for node, closed in zip(nodes, replies, strict=True):
        for port, reason in closed.items():
            what = f"The proxy of node {node} cannot listen for the route tcp:{port}: {reason}."
            findings.setdefault(services[port], []).append(Finding("port_closed", what, _ADVICE))
    return tuple(replace(status, findings=(*findings.get(status.name, ()), *status.findings)) for status in statuses)


async def _ask(context: Agent, node: int, ports: list[int]) -> dict[int, str]:
    try:
        return await context.ask(node, CLOSED_PORTS, ports, dict[int, str], ASK_TIMEOUT_S)
    except AgentUnreachableError:  # which is reported as the node's problem
        return {}
