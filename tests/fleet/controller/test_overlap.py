"""How many replicas a rollout tries at once, and which of them are held back."""

import pytest
from msgspec.structs import replace

from loggos.fleet.api.diagnosis import diagnose
from loggos.fleet.api.workload_rows import rows_of
from loggos.fleet.managed.views import Activity, ArchiveStatus, DatabaseView, ServiceConnections
from loggos.fleet.rules.overlap import _connectable, decides_overlap, further_replicas, held_back
from loggos.fleet.specs.workloads import SecretRef
from loggos.fleet.state.commands import AllowOverlap, EndTrial
from loggos.fleet.state.table_rows import RolloutState
from tests.fleet.machine.world import TIMING, World, service

WORKER = {"count": 4, "timing": replace(TIMING, healthy_ms=10_000)}
WEB = {**WORKER, "routes": ("a.test",)}


def updating(level=9, **fields):
    world = World()
    world.level = level
    world.apply(service(**fields), ticks=5)
    world.ends_trials = False
    world.apply(service(command="serve 2", **fields), ticks=3)
    return world


def allow(world, replicas):
    task = world.open()[-1]
    assert decides_overlap(world.machine, task)
    is_done = world.propose(AllowOverlap(task.node, task.epoch, task.id, replicas)).is_done
    world.run(3)
    return is_done


def passes(world, task_id):
    task = world.machine.tasks[task_id]
    world.do(EndTrial(task.node, task.epoch, task.id))
    world.run(5)


def revisions(world):
    return [task.revision for task in world.open()]


def test_the_others_start_at_once_and_are_held_back_until_the_first_verdict():
    world = updating(**WEB)
    assert revisions(world) == [1, 1, 1, 1, 2]
    assert allow(world, 4)
    assert (revisions(world), held_back(world.machine, "api")) == ([1] * 4 + [2] * 4, {6, 7, 8})
    assert not any(decides_overlap(world.machine, task) for task in world.open())
    passes(world, 5)
    assert (revisions(world), held_back(world.machine, "api")) == ([1] * 3 + [2] * 4, set())


def test_workers_wait_for_the_first_verdict():
    world = updating(**WORKER)
    allow(world, 4)
    assert revisions(world) == [1, 1, 1, 1, 2]
    passes(world, 5)
    assert revisions(world) == [1] * 3 + [2] * 4


def test_a_rollout_never_has_more_extra_replicas_than_its_overlap():
    world = updating(**WEB)
    allow(world, 2)
    world.ends_trials = True
    for _ in range(20):
        assert len(world.open()) <= 6
        world.run(1)
    assert (revisions(world), world.workload().rollout) == ([2] * 4, RolloutState.DONE)
    world.ends_trials = False
    world.apply(service(command="serve 3", **WEB), ticks=3)
    assert revisions(world) == [2, 2, 2, 2, 3]  # each rollout needs a measurement of its own


def test_replicas_are_not_held_back_while_old_ones_are_missing():
    world = updating(**WEB)
    allow(world, 4)
    world.hung |= {1, 2, 3}
    world.run(1)
    assert held_back(world.machine, "api") == {8}


def test_no_overlap_while_a_node_runs_an_earlier_release():
    world = updating(level=8, **WEB)
    assert not allow(world, 4)
    assert revisions(world) == [1, 1, 1, 1, 2]


@pytest.mark.parametrize(("cpu", "further"), [(100, 3), (300, 2), (500, 0)])
def test_an_overlap_takes_at_most_half_of_the_free_room(cpu, further):
    world = updating(**WEB, cpu=cpu)
    assert further_replicas(world.machine, world.workload(), {}) == further


@pytest.mark.parametrize(
    ("fields", "further"),
    [
        ({"secrets": (SecretRef("url", variable="DATABASE_URL"),)}, 0),
        ({"environment": (("STORE", "postgresql+psycopg://elsewhere/shop"),)}, 0),
        ({"environment": (("DB_HOST", "elsewhere"),)}, 0),
        ({"environment": (("REDIS_DB", "2"), ("SENTRY_DSN", "https://sentry.test"))}, 3),
    ],
)
def test_a_database_outside_the_fleet_has_unknown_connections(fields, further):
    world = updating(**WEB)
    revision = world.machine.revisions["api", 2]
    world.machine.revisions.put(replace(revision, spec=replace(revision.spec, **fields)))
    assert further_replicas(world.machine, world.workload(), {}) == further


@pytest.mark.parametrize(
    ("used", "per_replica", "further"),
    [(None, {}, 0), (44, {"api": 10}, 2), (84, {"api": 20}, 0), (44, {"api": 5, "other": 5}, 2), (97, {}, 0)],
)
def test_the_users_of_a_database_share_half_of_its_spare_connections(used, per_replica, further):
    world = updating(**WEB)
    world.apply(service("other", **WORKER))
    users = tuple(ServiceConnections(name, 4 * count, count) for name, count in per_replica.items())
    view = DatabaseView("db", "ready", (), ArchiveStatus(), activity=Activity(0, used, 97), connections=users)
    assert _connectable(world.machine, world.workload(), view) == further


def overlapping(count):
    world = updating(**{**WEB, "count": count}, cpu=10)
    allow(world, count)
    return world


def listed(world):
    """Return the replicas on trial that may get requests."""
    held = held_back(world.machine, "api")
    return [task for task in world.open() if task.is_on_trial and task.is_published and task.id not in held]


def test_replicas_stay_held_back_until_a_returning_agent_has_adopted_them():
    world = overlapping(9)
    world.join(2)  # which is live again, so proxies use the replicas that are listed for it
    assert len(listed(world)) == 1


def test_replicas_stay_held_back_while_all_nodes_are_silent():
    world = overlapping(9)
    for node in world.hosts:
        world.silence(node)
    assert len(listed(world)) == 1


def test_a_replica_that_is_held_back_says_so():
    world = overlapping(3)
    findings = diagnose(rows_of(world.machine, world.workload()), world.now_ms)
    assert [(each.what.split(":")[0], each.tasks) for each in findings] == [("On trial", (4,)), ("Held back", (5, 6))]
