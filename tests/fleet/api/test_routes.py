"""The routes for workloads and logs, over a state machine without a cluster."""

import asyncio
from types import SimpleNamespace

import pytest

from loggos.fleet.agent.messages import AgentMessages, AgentUnreachableError
from loggos.fleet.api.endpoints.logs import ReadLogs
from loggos.fleet.api.logs import ENDED_OUTPUT_WAIT_MS, LogApi
from loggos.fleet.specs.workloads import SecretRef
from loggos.fleet.state.table_rows import Cause, Run, RunState
from loggos.node.api import Call
from tests.fleet.api.test_diagnosis import BATCH, NOW_MS, ended, rows
from tests.fleet.api.test_lent_rights import call, submitter
from tests.fleet.machine.world import World, service
from tests.fleet.secrets.test_fencing import CLIENT


def test_a_revert_goes_to_the_last_revision_that_worked():
    world = World()
    for command in "serve", "missing", "serve 3":
        world.apply(service(command=command), ticks=20)
    assert call(world, submitter("alice"), "fleet.revert", name="api").revision == 1
    assert call(world, submitter("alice"), "fleet.revert", name="api", revision=2).revision == 2


@pytest.mark.parametrize(
    ("cause", "later_ms", "is_finished"),
    [(Cause.EXITED, 0, False), (Cause.EXITED, ENDED_OUTPUT_WAIT_MS, True), (Cause.LOST, 0, True)],
)
def test_the_output_of_a_task_that_has_just_exited_outlasts_a_restart_of_its_agent(cause, later_ms, is_finished):
    """The output of a short command got lost (kubernetes#28695), and following one did not end with it (nomad#26693)."""

    async def ask(*_):
        raise AgentUnreachableError("it restarts")

    clock = SimpleNamespace(wall_ms=lambda: NOW_MS + later_ms)
    api = LogApi(SimpleNamespace(answer=lambda *_: None, ask=ask, env=SimpleNamespace(clock=clock)))
    known = rows(ended(cause, run=1), spec=BATCH, runs=(Run(1, "api", 1, state=RunState.SUCCEEDED),))
    logs = asyncio.run(api._read(Call(submitter("alice"), CLIENT), known, ReadLogs("api")))
    assert logs.is_finished == is_finished and "node 1 does not respond" in logs.cursor.notes[0]
    assert ("is missing" in logs.cursor.notes[0]) == is_finished


@pytest.mark.parametrize(("fields", "key"), [({"queue": "q"}, "queue"), ({"secrets": (SecretRef("db"),)}, "secrets")])
def test_an_unknown_queue_or_secret_is_refused_with_its_key(fields, key):
    (refusal,) = call(World(), submitter("alice"), "fleet.apply", specs=(service(**fields),)).refusals
    assert (refusal.name, refusal.key) == ("api", key) and refusal.reason.startswith("there is no ")


def test_a_defect_in_the_answer_to_another_agent_is_passed_on_and_does_not_end_this_one():
    async def defective(_):
        return {}["odd"]

    async def run():
        async with asyncio.TaskGroup() as group:  # like the agent, it ends if one of its tasks raises
            spawner = SimpleNamespace(spawn=lambda work, _: group.create_task(work))
            env = SimpleNamespace(loop=asyncio.get_running_loop(), spawner=spawner, entropy=SimpleNamespace(below=lambda _: 1))
            log = SimpleNamespace(subscribe=lambda *_: None, send_to_peer=lambda node, _, sent: own.on_peer_message(node, sent))
            own = AgentMessages(env, log)
            own.answer("try", bool, defective)
            with pytest.raises(AgentUnreachableError, match="KeyError"):
                await own.ask(1, "try", True, str, 60)

    asyncio.run(run())
