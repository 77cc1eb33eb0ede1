"""The rows of measurements, and the spares that they start."""

import pytest
from msgspec.structs import replace

from loggos.capacity.measure.gauges import MeasurementError
from loggos.capacity.measure.limits import CpuUse, own_limit, shared_by_cpu
from loggos.capacity.measure.live import why_not_live
from loggos.capacity.measure.spare import spare_spec, why_no_spare
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.specs.workloads import Resources, VolumeSpec
from loggos.fleet.state.commands import AddSpare, Apply, BeginMeasurement, EndMeasurement, Stop
from loggos.fleet.state.measurements import Measurement, Measuring
from tests.fleet.machine.world import World, service

API = service(count=2, routes=("api.test",))
RESULT = Measurement("api", 1, 0, False, 40_000)


def world_with(*specs, nodes=3):
    world = World(nodes)
    world.level = 7
    world.do(Apply(specs, user="ann"))
    world.run(10)
    return world


def begin(world, number="a", node=1):
    return world.propose(BeginMeasurement(Measuring("api", number, 1, node, world.hosts[node].epoch, "bob")))


def with_spare():
    world = world_with(API)
    begin(world)
    world.do(AddSpare("api", "a", spare_spec(world.machine, API, "-spare")))
    world.run(3)
    assert world.open("api-spare")
    return world


def test_a_result_is_stored_survives_a_snapshot_and_goes_with_its_service():
    world = with_spare()
    assert world.do(EndMeasurement("api", "a", RESULT))
    world.run(5)
    assert "api-spare" not in world.machine.workloads and "measured 40 requests/s" in world.history()
    restored = FleetStateMachine()
    steps = restored.restore_steps(world.machine.snapshot())
    with pytest.raises(StopIteration) as end:
        while True:
            next(steps)
    end.value.value()
    assert restored.measurements["api"].requests_per_s == 40 and restored.measurements["api"].wall_ms
    world.do(Stop("api", is_removed=True))
    world.run(10)
    assert not world.machine.measurements


def test_one_measurement_runs_at_a_time_and_none_before_level_7():
    world = world_with(API)
    world.level = 6
    assert "feature level 7" in begin(world).reason
    world.level = 7
    assert begin(world).is_done
    assert "already being measured" in begin(world, "b", 2).reason
    assert not world.propose(EndMeasurement("api", "b", RESULT)).is_done


def test_a_rollout_keeps_a_result_from_being_stored():
    world = with_spare()
    world.apply(replace(API, command=("other",)), ticks=20)
    assert not world.do(EndMeasurement("api", "a", RESULT))
    assert not world.machine.measurements and "rollout" in begin(world).reason


def test_the_fence_of_the_agent_ends_its_measurement_and_stops_the_spare():
    world = with_spare()
    world.silence(1)
    assert not world.machine.measuring and world.workload("api-spare").is_removed
    assert not world.propose(AddSpare("api", "a", spare_spec(world.machine, API, "-late"))).is_done


def test_a_spare_has_the_identity_and_resources_of_a_replica_and_no_route():
    revision = with_spare().machine.revisions["api-spare", 1]
    assert (revision.user, revision.spec.acts_as, revision.spec.resources, revision.spec.routes) == (
        "ann",
        "api",
        API.resources,
        (),
    )


def test_a_spare_needs_a_free_port_but_not_its_whole_reservation_of_cpu():
    large = service(cpu=900)
    assert spare_spec(world_with(large, nodes=1).machine, large, "-spare").resources.cpu_milli < 100
    fixed = service(port=8000)
    assert spare_spec(world_with(fixed, nodes=2).machine, fixed, "-spare").port == 8000
    with pytest.raises(MeasurementError, match="port 8000 is taken on node 1"):
        spare_spec(world_with(fixed, nodes=1).machine, fixed, "-spare")


def test_what_cannot_be_copied_or_shifted_is_named():
    unsafe = {"is_exclusive": True}, {"volumes": (VolumeSpec("data"),)}, {"primary": "/leader"}
    assert all(why_no_spare(replace(API, **fields)) for fields in unsafe) and not why_no_spare(API)
    assert not why_not_live(world_with(API).machine, "api")
    assert "fewer than 2" in why_not_live(world_with(replace(API, count=1)).machine, "api")
    assert "maglev" in why_not_live(world_with(replace(API, policy="maglev")).machine, "api")


def test_a_used_service_saturates_at_its_limit_or_else_at_what_its_node_has():
    database = service("db", resources=Resources(100, 10, 10, cpu_limit_milli=500))
    world = world_with(replace(API, uses=("search", "cache")), service("search", uses=("db",)), service("cache"), database)
    tasks = [world.open(name)[0].id for name in ("db", "search", "cache")]
    idle, loaded = (CpuUse(dict(zip(tasks, cores, strict=True)), {}) for cores in ((0.1, 0, 0.3), (0.3, 0.1, 0.31)))
    found = {each.name: round(each.per_s) for each in shared_by_cpu(world.machine, "api", idle, loaded, 40)}
    assert found == {"db": 80, "search": 400}
    full = CpuUse({tasks[0]: 0.5}, {})
    assert list(shared_by_cpu(world.machine, "api", full, full, 40)) == [(40, "db")], "a backup kept it busy before"


@pytest.mark.parametrize(
    ("cores", "limit_cores", "busy_share", "limit"),
    [(0.24, 0.25, 1, "cpu_limit"), (0.98, 0, 1, "cpu"), (1.6, 0, 0.4, "cpu"), (0.5, 0, 0.97, "node"), (0.05, 1, 0.97, "waiting")],
)
def test_the_limit_of_a_saturated_replica_follows_from_its_cpu(cores, limit_cores, busy_share, limit):
    assert own_limit(cores, limit_cores, busy_share) == limit
