"""Which resources count as scarce, which of them a service waits for, and the problems that follow."""

import pytest

from loggos.fleet.history.resources_api import visible_to as resources_for
from loggos.fleet.resources.kinds import KINDS
from loggos.fleet.resources.records import Needs, Resource, Resources, User
from loggos.fleet.resources.wording import evidence, headline, remedy
from loggos.operations.checks.resources import resource_problems
from loggos.operations.problems.model import ProblemList
from loggos.operations.problems.visibility import visible_to
from loggos.security.grants import CLUSTER_NAME, Grant, Operation, Principal, ResourceType
from tests.fleet.resources.kit import GIB, STARVED, assessed, machine, scarce, service

SHOP = {"shop.web": Needs(("shop.db", "shop.redis"), (1,)), "shop.db": Needs((), (2,)), "blog.web": Needs((), (3,))}
FFMPEG = {"cpu": User("program", "ffmpeg", 1.8)}


@pytest.mark.parametrize(
    ("values", "kinds"),
    [
        (machine(), []),
        (machine(cpu=2, cpu_stall=0.2), []),  # one busy process for each core
        (STARVED, ["cpu"]),
        (machine(cpu=0.9, steal=1.1, cpu_stall=0.7), ["cpu"]),
        (machine(cpu=0.3, cpu_stall=0.9), []),  # a task that is throttled by its own limit
        (machine(memory=3.9 * GIB), ["memory"]),
        (machine(memory=3.5 * GIB, memory_stall=0.3, io_stall=0.8), ["memory", "io"]),
        (machine(memory_stall=0.3), []),  # a task at its own limit
        (machine(disk_short=1), ["disk"]),
        (service("db", lock_waiters=9, connections=100, connections_max=100), ["lock", "connections"]),
        (service("db", connections=60, connections_max=100), []),
        (service("web", waiting=0.2, in_flight=900), []),
        (service("web", waiting=30, throttled=0.9), ["cpu_limit", "workers"]),
    ],
)
def test_a_resource_is_scarce_by_its_wait(values, kinds):
    assert [kind for kind, _ in scarce(assessed([values] * 5))] == kinds


def test_one_calm_sample_does_not_end_a_scarcity_but_two_do():
    def scarce_s(*samples):
        return next(each for each in assessed(samples).resources if each.kind == "cpu").scarce_s

    assert scarce_s(STARVED, machine(), machine(), STARVED, machine(), STARVED) == 30
    assert scarce_s(*[STARVED] * 9, machine()) == 100
    assert scarce_s(*[STARVED] * 9, machine(), machine()) == 0


@pytest.mark.parametrize("sample_s", [1, 3, 10, 60])
def test_every_interval_of_samples_can_show_a_lasting_scarcity(sample_s):
    assert any(each.is_lasting for each in assessed([STARVED] * (600 // sample_s), sample_s=sample_s).resources)
    assert not any(each.is_lasting for each in assessed([STARVED] * (60 // sample_s), sample_s=sample_s).resources)


def test_the_waits_of_all_proxies_add_up_although_a_node_has_just_started():
    (workers,) = assessed([service("web", waiting=0.6)] * 9, [service("web", waiting=0.6)] * 2).resources
    assert (workers.wait, workers.scarce_s) == (1.2, 20)


def test_a_service_waits_for_what_it_uses_and_for_the_nodes_of_that():
    first = machine(1) | service("shop.web", waiting=40) | service("blog.web", waiting=3)
    second = machine(2, cpu=2, cpu_stall=1) | service("shop.db", lock_waiters=5)
    found = assessed([first] * 9, [second] * 9, [machine(3, disk_short=1)] * 9, needs=SHOP)
    assert [(each.kind, each.owner) for each in found.waited_for(["shop.web"])] == [
        ("lock", "shop.db"),
        ("cpu", "2"),
        ("workers", "shop.web"),
    ]
    assert found.obstacle("shop.web").kind == "lock"


def test_replicas_relieve_only_the_services_own_workers():
    def obstacle(values):
        return assessed([values] * 15, needs=SHOP).obstacle("shop.web")

    assert obstacle(service("shop.web", waiting=40) | service("shop.redis/celery", backlog=500)) is None
    assert obstacle(service("shop.web", waiting=40) | STARVED).kind == "cpu"


def test_replicas_relieve_a_full_machine_if_another_has_room_and_no_backend_is_on_it():
    def obstacle(full):
        nodes = [[machine(node, cpu=2, cpu_stall=node == full)] * 15 for node in (1, 2, 3)]
        return assessed(*nodes, needs=SHOP).obstacle("shop.web")

    assert obstacle(full=1) is None
    assert obstacle(full=2).owner == "2"


def test_a_kind_of_a_later_release_is_ignored():
    found = Resources((Resource(kind="gpu", owner="web", scarce_s=600),))
    assert (found.waited_for(["web"]), resource_problems(found, [])) == ([], [])


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_has_its_words(kind):
    resource = Resource(kind=kind, owner="1", part="jobs", used=3, limit=4, wait=0.9, scarce_s=60)
    assert all(text and "{" not in text for text in (headline(resource), evidence(resource), remedy(resource)))


@pytest.mark.parametrize(("used", "words"), [(0.98, "1 core of 1 core is"), (0.9, "0.9 cores of 1 core are")])
def test_one_core_is_singular(used, words):
    assert evidence(Resource(kind="cpu", owner="1", used=used, limit=1, wait=0.9, scarce_s=60)).endswith(f"{words} in use")


def test_lasting_pressure_is_a_problem_that_names_the_largest_user():
    assert resource_problems(assessed([STARVED] * 11, users=FFMPEG), []) == []
    (found,) = resource_problems(assessed([STARVED] * 12, users=FFMPEG), [])
    assert (found.key, found.what) == ("cpu_pressure:1", "Node 1 is short of CPU")
    assert found.cause == (
        "it has lasted for at least 2 min; work waited for a core 97% of the time; 2 cores of 2 cores are in use; "
        "the largest user is the program `ffmpeg`, outside Loggos, with 1.8 cores"
    )
    assert "stop the program `ffmpeg`" in found.remedy


def test_a_problem_ends_with_its_cause_but_not_with_its_node():
    former = resource_problems(assessed([STARVED] * 12), [])
    assert resource_problems(assessed([STARVED]), former)  # its agent has restarted
    assert resource_problems(assessed(missing={1: "its agent is down"}), former) == former
    assert resource_problems(assessed([STARVED, machine(), machine()], missing={2: "its agent is down"}), former) == []


def test_only_an_administrator_sees_the_names_of_programs_and_of_other_workloads():
    found = assessed([STARVED | service("blog.web", waiting=9)] * 12, users=FFMPEG, needs=SHOP)
    grants = (
        Grant("user:ann", ResourceType.CLUSTER, CLUSTER_NAME, Operation.DESCRIBE),
        Grant("user:ann", ResourceType.FLEET, "shop.web", Operation.DESCRIBE),
    )
    user = Principal("ann", grants=grants)
    listed = ProblemList(node=1, leader=1, problems=tuple(resource_problems(found, [])))
    shown = repr((resources_for(user, found), visible_to(user, listed)))
    assert "short of CPU" in shown
    assert "ffmpeg" not in shown
    assert "blog" not in shown
