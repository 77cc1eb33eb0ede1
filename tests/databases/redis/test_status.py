"""A Redis's members and its status, on the fleet's state machine. No Redis runs here."""

from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from loggos.databases.redis import status
from loggos.databases.redis.election import InstanceState, Term
from loggos.databases.redis.freshness import BEHIND_MS, redis_freshness
from loggos.databases.redis.launch import dormant_of, members_of
from loggos.fleet.state.applications import Deploy
from loggos.fleet.state.commands import ConfirmVolumes
from loggos.operations.problems.kinds import KINDS
from tests.databases.redis.test_rules import spec_of
from tests.fleet.machine.test_releases import Shop, shop

NAME = "shop.jobs"


@pytest.fixture
def fleet():
    world = Shop()
    spec = replace(spec_of("replicas = 3"), name=NAME, application="shop", command=("serve",), primary="")
    world.settle(Deploy((*shop(), spec)))
    for task in world.serving(NAME):
        world.do(ConfirmVolumes(task.node, task.epoch, task.id))
        world.machine.tasks.put(replace(world.machine.tasks[task.id], is_primary=task.number == 0))
    return world.machine


@pytest.mark.parametrize(
    ("primary", "standby", "age_ms", "state", "kinds"),
    [
        ({}, {}, 0, "ready", []),
        ({"wrote_ms": 0}, {}, 0, "starting", []),
        ({"used_bytes": 95}, {}, 0, "ready", ["redis_memory"]),
        ({"used_bytes": 95, "limit_bytes": 0}, {}, 0, "ready", []),
        ({"write_failure": "OOM command not allowed."}, {}, 0, "failing", ["database_unusable"]),
        ({}, {"disk_failure": "rewrite its file"}, 0, "ready", ["redis_persistence"]),
        ({"has_archive": False}, {}, 0, "ready", ["redis_not_archived"]),
        ({"archive_failure": "the disk is full", "archived_ms": 1}, {}, 20_000, "ready", []),
        ({"archive_failure": "the disk is full", "archived_ms": 1}, {}, 40_000, "ready", ["redis_not_archived"]),
        ({}, {"is_standby": False}, 0, "degraded", ["database_standby_missing"]),
        ({"leads": False}, {}, 0, "down", ["database_no_primary"]),
        ({"task": 0}, {}, 0, "unknown", ["database_unchecked"]),
        ({}, {}, status.STALE_MS, "unknown", ["database_unchecked"]),
    ],
)
def test_the_verdict_needs_a_recent_write(fleet, primary, standby, age_ms, state, kinds):
    nodes = {}
    for task in fleet.open_tasks_of(NAME):
        role = {"is_standby": True} | standby if task.number else {"leads": True, "wrote_ms": 1, "limit_bytes": 100} | primary
        data = msgspec.json.encode(replace(InstanceState(task.number, task=task.id, has_archive=True), **role))
        nodes[f"/loggos/redis/{NAME}/{task.number}".encode()] = SimpleNamespace(data=data, mtime=0)
    view = status.view(fleet, SimpleNamespace(nodes=nodes), fleet.workloads[NAME], age_ms)
    assert (view.state, [each.kind for each in status.troubles(view)]) == (state, kinds)
    assert KINDS.keys() >= set(kinds)


def test_a_surplus_replica_is_a_member_until_its_task_has_ended(fleet):
    first, second, _ = sorted(fleet.open_tasks_of(NAME), key=lambda each: each.number)
    fleet.workloads.put(replace(fleet.workloads[NAME], replicas=1))
    fleet.tasks.drop(second.id)
    members = members_of(fleet, NAME, first)
    assert sorted(each.replica for each in members) == [0, 2]
    assert dormant_of(fleet, first, members) == (1,)


@pytest.mark.parametrize(("source", "dormant"), [("copy", ()), ("", (1, 2))])
def test_a_copy_without_a_node_is_awaited_only_by_a_replica_that_has_none(fleet, source, dormant):
    first, *others = sorted(fleet.open_tasks_of(NAME), key=lambda each: each.number)
    fleet.volumes.put(replace(fleet.volumes[first.volumes[0]], source=source))
    for task in others:
        fleet.tasks.drop(task.id)
        fleet.refill_volume(fleet.volumes[task.volumes[0]], f"copy-{task.number}")
    assert dormant_of(fleet, first, members_of(fleet, NAME, first)) == dormant


@pytest.mark.parametrize(("is_ready", "state"), [(True, "starting"), (False, "down")])
def test_the_only_instance_is_starting_between_its_readiness_and_its_check_as_the_primary(fleet, is_ready, state):
    first = min(fleet.open_tasks_of(NAME), key=lambda each: each.number)
    fleet.tasks.put(replace(first, is_primary=False, is_ready=is_ready))
    znode = SimpleNamespace(data=msgspec.json.encode(InstanceState(0, task=first.id, leads=True)), mtime=0)
    tree = SimpleNamespace(nodes={f"/loggos/redis/{NAME}/0".encode(): znode})
    assert status.view(fleet, tree, replace(fleet.workloads[NAME], replicas=1)).state == state


def freshness(fleet, *reports, now_ms=9_000, flushed=()):
    paths = (f"/loggos/redis/{NAME}/{replica}".encode() for replica in range(3))
    nodes = {path: SimpleNamespace(data=msgspec.json.encode(report)) for path, report in zip(paths, reports, strict=False)}
    [found] = redis_freshness(fleet, SimpleNamespace(nodes=nodes), now_ms, flushed)
    return found


def test_an_archive_is_current_only_after_a_flush_or_a_clean_stop(fleet):
    former = InstanceState(term=Term(1), leads=True, has_archive=True, archived_ms=5_000)
    promoted = InstanceState(term=Term(2), leads=True, has_archive=True)
    assert freshness(fleet).archived_ms is None
    assert freshness(fleet, promoted).archived_ms is None
    assert freshness(fleet, former, promoted).archived_ms == 5_000
    assert freshness(fleet, former, flushed={NAME}).archived_ms == 9_000
    assert "lacks the writes of the last 2 minutes" in freshness(fleet, former, now_ms=6_000 + BEHIND_MS).failure
    assert f"`loggos fleet restart {NAME}`" in freshness(fleet, replace(promoted, has_archive=False)).failure

    final = replace(former, leads=False, is_archive_final=True)
    assert freshness(fleet, final).archived_ms == 5_000
    fleet.workloads.put(replace(fleet.workloads[NAME], is_stopped=True))
    for task in fleet.open_tasks_of(NAME):
        fleet.tasks.drop(task.id)
    assert freshness(fleet, final).archived_ms == 9_000
    assert freshness(fleet, final, promoted).archived_ms == 5_000
