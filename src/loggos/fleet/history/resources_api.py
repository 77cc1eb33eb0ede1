"""The route that returns the use, the limit and the wait of each resource."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from loggos.fleet.agent.calls import Routes, allows
from loggos.fleet.history.endpoints import RESOURCES_CURRENT
from loggos.fleet.history.recent import Recent, resources_of
from loggos.fleet.history.recorder import RECENT, ask_all
from loggos.fleet.resources.consumers import consumer_of
from loggos.fleet.resources.kinds import KINDS
from loggos.fleet.resources.records import Needs, Resource, Resources
from loggos.node.api import Call, route_table, serve
from loggos.protocols.api.endpoint import Arguments
from loggos.protocols.api.rights import FleetRight
from loggos.security.grants import Principal

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.machine.state_machine import FleetStateMachine


class ResourcesApi:
    """Serves `routes`."""

    def __init__(self, context: Agent) -> None:
        self._context = context
        self.routes: Routes = route_table(serve(RESOURCES_CURRENT, self._current))

    async def _current(self, call: Call, _: Arguments) -> Resources:
        return visible_to(call.principal, await read_resources(self._context))


async def read_resources(context: Agent) -> Resources:
    """Return the resources of all nodes and workloads. A node of an earlier release counts as missing."""
    replies, missing = await ask_all(context, lambda node: context.ask(node, RECENT, True, Recent))
    found = resources_of(replies, missing)
    resources = tuple(_with_consumer(context.machine, each) for each in found.resources)
    return replace(found, resources=resources, needs=needs_of(context.machine))


def _with_consumer(machine: FleetStateMachine, resource: Resource) -> Resource:
    if not (resource.is_scarce and KINDS[resource.kind].must_grow):
        return resource
    return replace(resource, consumer=consumer_of(map(machine.spec_of, machine.workloads), resource.owner, resource.part))


def needs_of(machine: FleetStateMachine) -> dict[str, Needs]:
    """Return what each workload that has a task on a node depends on."""
    needs: dict[str, Needs] = {}
    for row in machine.nodes:
        for task in machine.tasks_on(row.node):
            known = needs.get(task.workload, Needs())
            uses = {*known.uses, *machine.spec_of(task).uses}
            needs[task.workload] = Needs(tuple(sorted(uses)), tuple(sorted({*known.nodes, row.node})))
    return needs


def visible_to(principal: Principal, found: Resources) -> Resources:
    """Return the resources of the nodes and of the workloads that a user may view. Only administrators see processes' names."""
    visible: list[Resource] = []
    for each in found.resources:
        if not each.is_of_node and not allows(principal, FleetRight.VIEW, each.owner):
            continue
        user = each.user
        is_own_workload = user is not None and user.kind == "workload" and allows(principal, FleetRight.VIEW, user.name)
        visible.append(each if principal.is_unrestricted or is_own_workload else replace(each, user=None))
    needs = {name: each for name, each in found.needs.items() if allows(principal, FleetRight.VIEW, name)}
    return replace(found, resources=tuple(visible), needs=needs)
