"""When failed checks make a ready replica unready."""

import asyncio
from types import SimpleNamespace

import pytest

from loggos.fleet.agent.health import FAILURES_MAX, HealthCheck
from loggos.fleet.agent.probes import Check, Checks
from loggos.fleet.agent.trial import ServedRequests
from loggos.protocols.service_watch import Outcomes
from loggos.sim.environment.hosts import SimEnvironment
from tests.fleet.machine.world import World, service

TIMEOUT = "it did not answer within 2 s"
PROBES = 20


@pytest.mark.parametrize(
    ("problem", "counts", "failed_probes"),
    [
        pytest.param(TIMEOUT, lambda probes: Outcomes(10 * probes), None, id="busy"),
        pytest.param(TIMEOUT, lambda probes: Outcomes(1_000), FAILURES_MAX, id="hung"),
        pytest.param(TIMEOUT, lambda probes: Outcomes(min(probes, 5)), 5 + FAILURES_MAX, id="busy, and then hung"),
        pytest.param(TIMEOUT, lambda probes: Outcomes(probes, 2 * probes), FAILURES_MAX, id="failing"),
        pytest.param("GET / returned 503", lambda probes: Outcomes(10 * probes), FAILURES_MAX, id="refusing"),
    ],
)
def test_only_a_timeout_is_excused_and_only_while_requests_succeed(problem, counts, failed_probes):
    world = World(1)
    world.apply(service(routes=("a.org",), ready="/"), ticks=1)
    task = world.open()[0]
    address = f"{world.machine.nodes[task.node].offer.host}:80"
    probes = []
    changes = []

    async def probe(port, check):
        probes.append(port)
        return problem

    async def ask(*request):
        return {"proxy": {address: counts(len(probes)), "other:80": Outcomes(100 * len(probes))}}

    async def follow():
        health = HealthCheck(SimpleNamespace(problem=probe), {"": 80}, lambda: changes.append(len(probes)), True, "")
        served = ServedRequests(SimpleNamespace(machine=world.machine, ask=ask), task, 80)
        await asyncio.wait_for(health.follow_readiness(Checks(ready=Check("/")), served.is_serving), 2 * PROBES)

    with SimEnvironment(1) as env, pytest.raises(TimeoutError):
        env.run(follow())
    assert len(probes) >= PROBES
    assert changes == ([] if failed_probes is None else [failed_probes])
