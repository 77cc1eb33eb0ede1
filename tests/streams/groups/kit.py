"""Runs a consumer group's coordinator without a network. The test controls the clock, and when commands are applied."""

from __future__ import annotations

from typing import Any, cast

from loggos.base.events import RegistrationLive
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, Outcome
from loggos.protocols.kafka.errors import Code
from loggos.streams.groups.classic import ClassicGroup
from loggos.streams.groups.classic_messages import JoinRequest, JoinResult, MemberIdentity, SyncRequest, SyncResult
from loggos.streams.state_machine import StreamsMachine
from loggos.streams.topics.commands import DATA, CreateTopic
from tests.base.machine_suite import Driver

TOPIC = bytes(15) + b"t"
RANGE = (("range", b"r"),)


def driver() -> Driver:
    """Return a driver of a streams state machine that has one live broker, and a topic `t` with four partitions."""
    made = Driver(StreamsMachine)
    machine_of(made).handle_event(Index(0), Stamps(0, 0, 0), RegistrationLive(1, DATA, 1, 1))
    assert made.run(CreateTopic(TOPIC, "t", ((1,),) * 4).encoded()).is_done
    return made


def machine_of(made: Driver) -> StreamsMachine:
    return cast(StreamsMachine, made.machine)


class GroupHarness:
    """Sends members' requests to `group`, and keeps the latest responses in `received`, by member name."""

    def __init__(self, first_delay_ms: int = 0) -> None:
        self.driver, self.now_ms, self._delay_ms = driver(), 1_000, first_delay_ms
        self.out: list[Command] = []
        self.received: dict[str, Any] = {}
        self.is_slow = False  # If set, proposed commands stay pending until the test calls `take`.
        self._ids = 0
        self.group = self.coordinator()

    @property
    def log(self) -> Any:
        return machine_of(self.driver).groups

    def coordinator(self) -> ClassicGroup:
        """Build a coordinator from the state in the log."""
        return ClassicGroup("g", self.log, self.out.append, self.now_ms, self._delay_ms)

    def take(self) -> list[Outcome]:
        """Apply the pending commands, and the commands that they cause."""
        outcomes = []
        while self.out:
            outcomes.append(self.driver.run(self.out.pop(0).encoded()))
            self.group.on_proposal_done(self.now_ms, outcomes[-1].is_done)
        return outcomes

    def _done(self) -> None:
        if not self.is_slow:
            self.take()

    def _receive(self, name: str) -> Any:
        self.received.pop(name, None)
        return lambda answer: self.received.__setitem__(name, answer)

    def pass_ms(self, ms: int) -> None:
        """Advance the time, and run the group's timers that are due."""
        end_ms = self.now_ms + ms
        while self.group.due_ms <= end_ms and not self.out:
            self.now_ms = max(self.group.due_ms, self.now_ms + 1)
            self.group.tick(self.now_ms)
            self._done()
        self.now_ms = end_ms

    def join(self, name: str, member: str = "", *, protocols: Any = RANGE, **more: Any) -> JoinResult | None:
        """Send a join request, and return the response, or None while it is pending."""
        self._ids += 1
        settings = {"session_ms": 10_000, "rebalance_ms": 60_000, "client": name, "host": "h"} | more
        join = JoinRequest(member, f"{name}-{self._ids}", "consumer", protocols, **settings)
        self.group.join(self.now_ms, join, self._receive(name))
        self._done()
        return cast("JoinResult | None", self.received.get(name))

    def sync(self, name: str, joined: JoinResult, given: Any = None, instance: str | None = None) -> SyncResult | None:
        who = MemberIdentity(joined.member, joined.generation, instance)
        self.group.sync(self.now_ms, SyncRequest(who, None, None, tuple((given or {}).items())), self._receive(name))
        self._done()
        return cast("SyncResult | None", self.received.get(name))

    def beat(self, joined: JoinResult, instance: str | None = None) -> Code:
        self.group.heartbeat(self.now_ms, MemberIdentity(joined.member, joined.generation, instance), self._receive("beat"))
        self._done()
        return cast(Code, self.received["beat"])

    def leave(self, member: str, instance: str | None = None) -> Code:
        self.group.leave(self.now_ms, MemberIdentity(member, -1, instance), "closing", self._receive("leave"))
        self._done()
        return cast(Code, self.received["leave"])

    def two(self) -> tuple[JoinResult, JoinResult]:
        """Form a stable group of the members a and b, led by a."""
        first = self.join("a")
        assert first is not None and first.error == Code.NONE
        assert self.join("b") is None, "b waits for a"
        self.join("a", first.member)
        a, b = self.received["a"], self.received["b"]
        assert self.sync("b", b) is None, "b waits for the leader"
        self.sync("a", a, {a.member: b"0", b.member: b"1"})
        assert (self.received["a"].assignment, self.received["b"].assignment) == (b"0", b"1")
        return a, b
