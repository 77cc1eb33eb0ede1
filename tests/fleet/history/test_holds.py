"""What the API says while the autoscaler holds a count, with the real tables and autoscaler."""

import asyncio
from types import SimpleNamespace

import msgspec

from loggos.capacity.autoscaling.autoscaler import LASTING_S, Autoscaler
from loggos.fleet.agent.holds import HOLDS
from loggos.fleet.agent.messages import AgentUnreachableError
from loggos.fleet.api.workloads import WorkloadApi
from loggos.fleet.history.recent import RecentSamples
from loggos.fleet.history.recorder import RECENT, SAMPLE
from loggos.fleet.history.series import Key, Sample
from loggos.fleet.specs.workloads import Autoscale, Signal
from loggos.node.api import Call
from loggos.security.access import Client
from loggos.security.grants import Grant, Operation, Principal, ResourceType
from tests.fleet.machine.world import WALL_MS, World, batch, service

USER = Principal("alice", grants=(Grant("user:alice", ResourceType.FLEET, "*", Operation.ALL),))


class Context:
    """The context of all agents of a world at once. The requests in `refused` fail, by node and name."""

    def __init__(self, *specs):
        world = World(2)
        world.apply(*specs, ticks=5)
        self.machine = world.machine
        self.is_scheduler = True
        self.config = SimpleNamespace(id=1)
        self.section = SimpleNamespace(sample_s=10)
        self.members = SimpleNamespace(registrations=[])
        self.env = SimpleNamespace(clock=self, spawner=self)
        self.now_s = 0.0
        self.refused = set()
        self._handlers = {SAMPLE: self._sample, RECENT: self._recent}
        self.recent = RecentSamples(10)

    def monotonic(self):
        return self.now_s

    def wall_ms(self):
        return WALL_MS

    def spawn(self, coroutine, name):
        coroutine.close()  # the test makes the checks

    async def propose(self, command):
        raise AssertionError(f"a hold needs no command: {command}")

    def answer(self, name, request, handler):
        self._handlers[name] = handler

    async def ask(self, node, name, request, reply, timeout_s=3.0):
        if (node, name) in self.refused:
            raise AgentUnreachableError(f"node {node}: its agent is busy")
        return msgspec.msgpack.decode(msgspec.msgpack.encode(await self._handlers[name](request)), type=reply)

    async def _recent(self, _):
        return self.recent.recent()

    async def _sample(self, _):
        return Sample({Key("service", "api", "in_flight"): 1.0})

    def call(self, route, **arguments):
        _, kind, handler = WorkloadApi(self).routes[route]
        return asyncio.run(handler(Call(USER, Client("fleet", "::1")), kind(**arguments)))


def test_a_hold_is_explained_without_a_command_and_is_a_problem_once_it_lasts():
    """Nothing showed that missing metrics kept a deployment from scaling (kubernetes#96938)."""
    context = Context(service(routes=("api.test",), autoscale=Autoscale(Signal.REQUESTS, 10, 1, 3)))
    autoscaler = Autoscaler(context)

    def findings_after(seconds):
        context.now_s += seconds
        asyncio.run(autoscaler._check())
        status = context.call("fleet.show", name="api").status
        assert context.call("fleet.list").workloads == (status,)
        return [(each.what, each.is_problem) for each in status.findings]

    assert findings_after(10) == []
    context.refused = {(2, SAMPLE)}
    held = "The autoscaler can only raise the count, because the measurements of node 2 are missing: its agent is busy."
    assert findings_after(10) == [(held, False)]
    assert findings_after(LASTING_S) == [(held, True)]
    context.refused = {(1, SAMPLE), (2, SAMPLE)}
    assert findings_after(10)[0][0].startswith("The autoscaler holds the count, because the measurements of node 1")
    context.refused = set()
    assert findings_after(10) == []
    context.refused = {(1, HOLDS)}
    ((what, is_problem),) = findings_after(10)
    assert "node 1, which runs it, does not answer" in what and not is_problem


def test_a_node_that_lacks_the_time_zone_of_a_schedule_still_shows_it():
    assert Context(batch(cron="0 0 1 1 *", zone="Mars/Olympus")).call("fleet.show", name="job").next_due_wall_ms == 0
