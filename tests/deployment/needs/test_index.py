"""Asking the nodes whether a package index delivers a database's tools, in virtual time."""

import asyncio
from types import SimpleNamespace

import pytest

from loggos.deployment.needs.check import HEAD_START_S, Demand, NeedsCheck
from loggos.fleet.agent.needs import DatabaseTools, Examination, Lack
from loggos.sim.environment.hosts import SimEnvironment
from tests.fleet.machine.world import World, service

pytestmark = pytest.mark.slow

ABLE = Examination()
LACKING = Examination((Lack("no index"),))


@pytest.mark.parametrize(
    ("replies", "asked", "took_s", "refusals"),
    [
        ({1: (0.5, ABLE), 2: (0.5, ABLE), 3: (0.5, ABLE)}, [1], 0.5, []),
        ({1: (15, ABLE), 2: (15, LACKING), 3: (0.5, ABLE)}, [1, 2, 3], HEAD_START_S + 0.5, []),
        ({1: (0.5, LACKING), 2: (1, LACKING), 3: (2, LACKING)}, [1, 2, 3], HEAD_START_S + 2, ["nodes 1, 2, 3 report: no index"]),
    ],
)
def test_the_first_node_with_the_tools_ends_the_check(replies, asked, took_s, refusals):
    nodes = []

    async def ask(node, *_):
        nodes.append(node)
        delay_s, examination = replies[node]
        await asyncio.sleep(delay_s)
        return [examination]

    agent = SimpleNamespace(machine=World().machine, config=SimpleNamespace(id=1), ask=ask, answer=lambda *_: None)
    check = NeedsCheck(SimpleNamespace(agent=agent), None, SimpleNamespace(examine=None))
    with SimEnvironment(1) as env:
        began_s = env.loop.time()
        result = env.run(check._ask([Demand("db", "", DatabaseTools(service()), (1, 2, 3), is_shared=True)]))
        assert env.loop.time() - began_s == pytest.approx(took_s, abs=0.01)
    assert (sorted(nodes), [each.reason for each in result.refusals], result.warnings) == (asked, refusals, ())
