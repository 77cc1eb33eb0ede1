"""A node returns after its tasks were replaced. It is given tasks again while the replaced ones still occupy its CPU."""

import asyncio

import pytest
from msgspec.structs import replace

from loggos.fleet.state.commands import Scale
from tests.fleet.simulation.broken import StartsBesideLostTasks
from tests.fleet.simulation.faults import crash_control
from tests.fleet.simulation.run import Run
from tests.fleet.simulation.user import API

REPLICAS_PER_NODE = 3  # as many as fit


class LongAbsenceRun(Run):
    async def _play(self):
        self.begin()
        await self._settle("starting")
        await self.user.apply(replace(API, count=2 * REPLICAS_PER_NODE))
        await self._settle("placing")
        self._inject(crash_control, self.sites[3], 16)
        await asyncio.sleep(14)  # the replacements fill the other two nodes
        await self.user.propose(Scale(API.name, 3 * REPLICAS_PER_NODE))
        await self._settle("returning")
        self._stop_proxies()


@pytest.mark.slow
@pytest.mark.parametrize(("bug", "broken_rules"), [(None, set()), (StartsBesideLostTasks, {"overfull"})])
def test_a_returning_node_stops_replaced_tasks_before_it_starts_others(bug, broken_rules):
    run = LongAbsenceRun(0, bug).execute()
    assert {violation.rule for violation in run.violations} == broken_rules, "\n".join(run.story)
