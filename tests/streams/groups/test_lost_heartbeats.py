"""KIP-848 groups whose members apply assignments slowly, and lose responses and connections."""

from __future__ import annotations

import random

import pytest

from loggos.protocols.kafka.errors import Code
from loggos.streams.groups.consumers.group import JOIN_EPOCH, LEAVE_EPOCH
from loggos.streams.groups.consumers.table_rows import group_by_topic, partition_keys
from loggos.streams.topics.commands import DropTopic
from tests.streams.groups.kit import TOPIC
from tests.streams.groups.test_consumers import Room

FULL = {"rebalance_ms": 30_000, "topics": ("t",)}


@pytest.fixture
def room() -> Room:
    """A group in which `a` was granted all four partitions and has reported none, and `b` should get two."""
    room = Room()
    room.join("a")
    room.join("b")
    return room


def wait(room: Room, seconds: int) -> None:
    for _ in range(seconds):
        room.ask("a", 1)
        room.ask("b", 2)
        room.now_ms += 1_000
        room.group.tick(room.now_ms)
        room.settle()


@pytest.mark.parametrize("is_coordinator_replaced", [False, True])
def test_a_report_from_before_a_grant_does_not_revoke_it(room: Room, is_coordinator_replaced: bool) -> None:
    room.ask("a", 1)
    if is_coordinator_replaced:
        room.group = room.coordinator()
    room.ask("a", 1, owned=(), **FULL)  # it reconnects during its assign callback
    room.beat("b")
    assert room.counts() == [4, 0]
    for member in "aab":
        room.beat(member)
    assert room.counts() == [2, 2]


def test_a_member_that_never_reports_its_grant_is_removed(room: Room) -> None:
    wait(room, 30)
    assert room.ask("a", 1).error == Code.UNKNOWN_MEMBER_ID


def test_the_time_to_revoke_starts_when_the_member_is_asked_to(room: Room) -> None:
    wait(room, 29)
    room.beat("a")
    wait(room, 29)
    assert room.beat("a").epoch == 2


def test_a_delayed_heartbeat_does_not_undo_a_report() -> None:
    room = Room()
    room.join("a")
    room.beat("a")
    room.ask("a", 1, owned=())
    room.join("b")
    assert len(partition_keys(room.ask("a", 1).assignment)) == 2


@pytest.mark.parametrize("is_deleted", [False, True])
def test_no_report_is_awaited_for_a_topic_that_the_member_cannot_resolve(room: Room, is_deleted: bool) -> None:
    if is_deleted:
        assert room.driver.run(DropTopic(TOPIC).encoded()).is_done
        room.group.topics_changed(room.now_ms)
        room.settle()
    result = room.ask("a", 1, owned=(), topics=None if is_deleted else ("u",))
    assert (result.epoch, result.assignment) == (3, ())


class Member:
    """A client that, like librdkafka, reports its partitions only after it has applied a change, or has reconnected."""

    def __init__(self, room: Room, name: str) -> None:
        self.room = room
        self.name = name
        self.reset()

    def reset(self) -> None:
        self.epoch = JOIN_EPOCH
        self.has_reconnected = True
        self.reported = self.reads = self.applying = self.received = frozenset()

    def run_callbacks(self) -> None:
        self.reads = self.applying

    def heartbeat(self, is_response_lost: bool = False) -> None:
        owned = group_by_topic([*self.reads]) if self.has_reconnected or self.reads != self.reported else None
        result = self.room.ask(self.name, self.epoch, owned=owned, **(FULL if self.has_reconnected else {}))
        if is_response_lost:
            return
        if result.error:
            self.reset()
            return
        self.epoch = result.epoch
        self.has_reconnected = False
        self.reported = self.reads
        if result.assignment is not None:
            self.received = frozenset(partition_keys(result.assignment))
        if self.applying == self.reads:
            self.applying = self.received


def partitions_read(members: list[Member]) -> int:
    keys = [key for member in members for key in member.reads]
    assert len(keys) == len(set(keys)), "two members read one partition"
    return len(keys)


@pytest.mark.parametrize("reconnects", [False, True])
def test_no_partition_is_read_twice_and_the_group_settles_without_a_timeout(reconnects: bool) -> None:
    for seed in range(200):
        chance = random.Random(seed)
        room = Room()
        members = [Member(room, name) for name in "abc"]
        for _ in range(chance.randrange(10, 100)):
            member = chance.choice(members)
            (event,) = chance.choices(["heartbeat", "callbacks", "leave", "reconnect", "failover"], [60, 25, 8, 10, 2])
            if event == "heartbeat":
                member.heartbeat(is_response_lost=chance.random() < 0.25)
            elif event == "callbacks":
                member.run_callbacks()
            elif event == "leave":
                room.ask(member.name, LEAVE_EPOCH)
                member.reset()
            elif event == "reconnect" and reconnects:
                member.has_reconnected = True
            elif event == "failover" and reconnects:
                room.group = room.coordinator()
                for each in members:
                    each.has_reconnected = True
            partitions_read(members)
        for member in members * 10:
            member.run_callbacks()
            partitions_read(members)
            member.heartbeat()
        assert (partitions_read(members), room.group.state) == (4, "Stable"), f"seed {seed}"
