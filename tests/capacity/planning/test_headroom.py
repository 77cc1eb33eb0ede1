"""What plans make of a service's headroom, and who may read it."""

import asyncio
from operator import attrgetter
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from loggos.capacity.measure.endpoints import OfService
from loggos.capacity.measure.estimate_api import HeadroomApi
from loggos.capacity.planning.growth import Growth
from loggos.capacity.planning.headroom import headrooms
from loggos.capacity.planning.needs import FutureNeeds, need_of
from loggos.fleet.history.endpoints import History
from loggos.fleet.history.merge import Point, Series
from loggos.fleet.specs.workloads import Autoscale, Signal
from loggos.fleet.state.headroom import Headroom
from loggos.fleet.state.measurements import Measurement
from loggos.node.api import ApiError, Call
from loggos.security.access import Client
from loggos.security.grants import Grant, Operation, Principal, ResourceType
from tests.capacity.planning.months import tables, usage
from tests.fleet.machine.world import WALL_MS, World, service

MEASURED = Headroom(service="api", basis="measured", replicas=4, replica_per_s=100)


def test_a_routed_service_needs_replicas_by_its_requests():
    def replicas(requests, headroom=MEASURED, **fields):
        return need_of(service(routes=("api.test",), **fields), 4, {"requests": requests}, headroom).replicas

    assert [replicas(100), replicas(900)] == [4, 10]
    assert [replicas(each, autoscale=Autoscale(Signal.OBJECTIVE, 1, 1, 8)) for each in (100, 900)] == [2, 8]
    assert replicas(900, replace(MEASURED, shared_per_s=600)) == 6
    assert replicas(900, replace(MEASURED, is_lower_bound=True)) == replicas(900, is_exclusive=True) == 4


def test_a_forecast_of_requests_becomes_replicas_that_may_not_fit():
    growths = {"api": {"requests": Growth.constant(900, 10)}}
    state = tables(autoscale=None)
    assert FutureNeeds(state, growths, attrgetter("median")).first_failure(10) is None
    assert FutureNeeds(state, growths, attrgetter("median"), {"api": MEASURED}).first_failure(10) == 0


def test_a_plan_without_the_agents_figures_uses_the_measurement_and_the_hourly_load():
    found = usage(3, growth=0)
    found.inputs = replace(found.inputs, measurements=[Measurement("api", 1, 0, True, 250_000)])
    headroom = headrooms(found)["api"]
    assert (headroom.basis, headroom.capacity_per_s) == ("measured", 1_000) and 450 < headroom.load_per_s < 520


def test_the_route_keeps_the_history_over_a_change_of_the_count_but_not_of_the_command():
    world = World(1)
    world.apply(service(routes=("api.test",)), service("worker"), ticks=5)
    start_s = WALL_MS // 1000 + 10
    means = {"requests": 5, "in_flight": 0.5, "replicas": 1}
    series = [
        Series("service", "api", metric, "", [Point(start_s + at, mean, mean, 1, 10) for at in range(0, 60, 10)])
        for metric, mean in means.items()
    ]
    world.pass_time(100_000)

    async def query(call, arguments):
        return History(start_s, start_s + 60, 10, 10, [1], {2: "its agent is down"}, series)

    async def send_request(name):
        env = SimpleNamespace(loop=asyncio.get_running_loop())
        agent = SimpleNamespace(machine=world.machine, section=SimpleNamespace(sample_s=10), env=env)
        api = HeadroomApi(agent, SimpleNamespace(query=query))
        user = Principal("ann", grants=(Grant("user:ann", ResourceType.FLEET, name, Operation.DESCRIBE),))
        return await api.routes["service.headroom"].handler(Call(user, Client("fleet", "::1")), OfService(name))

    world.apply(service(count=2, routes=("api.test",)), ticks=5)
    found = asyncio.run(send_request("api"))
    assert (found.basis, found.replicas) == ("estimated", 2) and "node 2 are not counted" in found.evidence
    world.apply(service(command="other", routes=("api.test",)), ticks=5)
    assert asyncio.run(send_request("api")).basis == "unknown"
    with pytest.raises(ApiError, match="has no route"):
        asyncio.run(send_request("worker"))
