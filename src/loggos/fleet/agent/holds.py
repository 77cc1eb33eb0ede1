"""Asks the scheduling agent why its autoscaler leaves the counts of services as they are, or cannot help them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.fleet.agent.messages import AgentUnreachableError

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

HOLDS: Final = "autoscaler.holds"  # the name of the request between agents
ASK_TIMEOUT_S: Final = 1.0  # the answer comes from memory, and a user is waiting


class Hold(msgspec.Struct, frozen=True):
    """Why a count is held, in words that can follow "because". One that `is_lasting` is unlikely to pass by itself.

    If it `is_limit`, the demand is known, but cannot be met. `harm` then says how the service suffers, or is "".
    """

    reason: str
    advice: str = ""
    is_lasting: bool = False
    may_rise: bool = False  # a part of the demand is known
    is_limit: bool = False
    harm: str = ""


async def holds_of(context: Agent, names: Sequence[str]) -> dict[str, Hold]:
    """Return the holds by service. It sends no message unless one of the named workloads is autoscaled."""
    machine = context.machine
    rows = [machine.workloads[name] for name in names]
    scaled = [row.name for row in rows if not row.is_stopped and machine.spec_of(row).autoscale]
    live = [(node.epoch, node.node) for node in machine.nodes if node.is_live]
    if not scaled or not live:
        return {}
    _, scheduler = min(live)
    try:
        holds = await context.ask(scheduler, HOLDS, scaled[0] if len(scaled) == 1 else "", dict[str, Hold], ASK_TIMEOUT_S)
    except AgentUnreachableError:
        return dict.fromkeys(scaled, Hold(f"the agent of node {scheduler}, which runs it, does not answer"))
    return {name: holds[name] for name in scaled if name in holds}
