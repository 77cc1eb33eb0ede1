"""A workload that acts with its submitter's rights lends them to no other user, and to no later user of the same name."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from loggos.fleet.agent.inspections import Inspection
from loggos.fleet.api.workloads import WorkloadApi
from loggos.fleet.specs.workloads import SecretRef
from loggos.fleet.state.commands import Apply, SetSecret, StartRun
from loggos.node.api import ApiError, Call
from loggos.security.credentials import Credential, hash_secret
from loggos.security.grants import Grant, Operation, Principal, ResourceType
from loggos.security.state_machine import USERS, AddUser, RemoveUser
from tests.fleet.machine import world as fleet
from tests.fleet.secrets.test_fencing import CLIENT, World

lending = pytest.mark.parametrize("lends", [{"may_submit": True}, {"is_run_as_submitter": True}], ids=lambda each: min(each))


def submitter(name, *roles):
    return Principal(name, roles, (Grant(f"user:{name}", ResourceType.FLEET, "*", Operation.WRITE),))


def call(world, principal, route, **arguments):
    async def propose(command):
        return world.propose(command)

    async def ask(*_):
        return Inspection()  # No replica has written data outside its volumes.

    access = World().access
    log = SimpleNamespace(leader=1, level=world.level)
    env = SimpleNamespace(clock=SimpleNamespace(wall_ms=lambda: fleet.WALL_MS + world.now_ms))
    context = SimpleNamespace(
        machine=world.machine, access=access, log=log, env=env, propose=propose, ask=ask, answer=lambda *_: None
    )
    _, kind, handler = WorkloadApi(context).routes[route]
    return asyncio.run(handler(Call(principal, CLIENT), msgspec.convert(msgspec.to_builtins(arguments), kind)))


@lending
def test_only_its_submitter_or_an_administrator_starts_more_of_its_tasks(lends):
    """The right to submit a job gave the use of whatever that job had access to (nomad#8865)."""
    world = fleet.World()
    nightly = fleet.batch(cron="0 0 1 1 *", **lends)
    call(world, submitter("alice"), "fleet.apply", specs=[fleet.service(**lends), nightly])
    for route, arguments in [
        ("fleet.start", {"name": "job"}),
        ("fleet.scale", {"name": "api", "replicas": 2}),
        ("fleet.revert", {"name": "api", "revision": 1}),
    ]:
        with pytest.raises(ApiError, match="with the rights of user alice"):
            call(world, submitter("bob"), route, **arguments)
        for allowed in submitter("alice"), Principal("root", is_unrestricted=True):
            call(world, allowed, route, **arguments)
    call(world, submitter("bob"), "fleet.scale", name="api", replicas=0)


@lending
def test_a_user_who_applies_it_again_lends_their_own_rights(lends):
    world = fleet.World()
    specs = [fleet.service(**lends), fleet.service("plain")]
    for user, results in ("alice", "created created"), ("alice", "unchanged unchanged"), ("bob", "updated unchanged"):
        applied = call(world, submitter(user), "fleet.apply", specs=specs).workloads
        assert [each.action for each in applied] == results.split()
    assert [each.user for each in world.machine.revisions_of("api")] == ["alice", "bob"]


def test_a_job_that_a_task_submits_has_that_tasks_roles():
    """The children of a job lost its policies (nomad#17018)."""
    world = fleet.World()
    call(world, submitter("nightly$", "readers"), "fleet.apply", specs=[fleet.batch(is_run_as_submitter=True)])
    assert world.machine.revisions_of("job")[0].spec.roles == ("readers",)


@lending
def test_a_later_user_of_the_submitters_name_lends_nothing(lends):
    world = World()
    world.apply(SetSecret("key", b"sealed"))
    spec = fleet.batch("nightly", cron="0 0 1 1 *", secrets=(SecretRef("key"),), **lends)
    world.apply(Apply((spec,), user="alice"))
    world.apply(RemoveUser("alice"), USERS)
    world.apply(AddUser("alice", ("admin",), Credential(hash_secret(b"another's"))), USERS)
    world.apply(SetSecret("key", b"rotated"))
    world.apply(StartRun("nightly"))
    world.admit("nightly", b"pw")
    for user in "alice", "nightly$":
        principal = world.access.verify(user, b"pw", CLIENT)
        assert principal is None or not principal.allows(Operation.WRITE, ResourceType.FLEET, "bank")


def test_replicas_are_replaced_when_another_user_lends_the_rights():
    world = fleet.World()
    for user in "alice", "bob":
        world.do(Apply((fleet.service(may_submit=True),), user=user))
        world.run(8)
        assert [world.machine.revisions["api", task.revision].user for task in world.open()] == [user]
