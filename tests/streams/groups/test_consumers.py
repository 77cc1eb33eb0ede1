"""Groups whose coordinator shares out the partitions: what members hear, and that no two read the same."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from loggos.base.limits import CONSUMER_SESSION_MS
from loggos.base.state_machine import Command
from loggos.protocols.kafka.errors import Code
from loggos.streams.groups.commands import OffsetCommit, PartitionOffset
from loggos.streams.groups.consumers.assignors import ASSIGNORS, assign_range, assign_uniform
from loggos.streams.groups.consumers.group import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    STATIC_LEAVE_EPOCH,
    ConsumerGroup,
    ConsumerHeartbeat,
    HeartbeatResult,
)
from loggos.streams.groups.consumers.patterns import PatternCache
from loggos.streams.groups.consumers.table_rows import TopicPartitions, group_by_topic, partition_keys
from loggos.streams.topics.commands import CreateTopic, DropTopic
from loggos.streams.topics.table_rows import PartitionKey
from tests.streams.groups.kit import TOPIC, driver, machine_of

OTHER = bytes(15) + b"u"


class GroupHarness:
    """Members that read what they are asked to, each time that they hear of it. `reads`: by member."""

    def __init__(self) -> None:
        self.driver, self.now_ms = driver(), 1_000
        self.machine = machine_of(self.driver)
        self.patterns = PatternCache(self.machine.topics)
        self.out: list[Command] = []
        self.reads: dict[str, set[PartitionKey]] = {}
        self.epochs: dict[str, int] = {}
        self.group = self.coordinator()

    def coordinator(self) -> ConsumerGroup:
        return ConsumerGroup("g", self.machine.groups, self.out.append, self.now_ms, self.machine.topics, self.patterns)

    def settle(self) -> None:
        while self.out:
            self.group.on_proposal_done(self.now_ms, self.driver.run(self.out.pop(0).encoded()).is_done)

    def request(self, member: str, epoch: int, **more: Any) -> HeartbeatResult:
        received: list[HeartbeatResult] = []
        self.group.consumer_heartbeat(self.now_ms, ConsumerHeartbeat(member, epoch, **more), received.append)
        self.settle()
        return received[0]

    def join(self, member: str, *topics: str, **more: Any) -> HeartbeatResult:
        return self._receive(
            member, self.request(member, JOIN_EPOCH, rebalance_ms=30_000, topics=topics or ("t",), owned=(), **more)
        )

    def beat(self, member: str, **more: Any) -> HeartbeatResult:
        return self._receive(
            member, self.request(member, self.epochs[member], owned=group_by_topic([*self.reads[member]]), **more)
        )

    def _receive(self, member: str, beaten: HeartbeatResult) -> HeartbeatResult:
        if beaten.error == Code.NONE:
            self.epochs[member] = beaten.epoch
            if beaten.assignment is not None:
                self.reads[member] = {*partition_keys(beaten.assignment)}
            every = [key for reads in self.reads.values() for key in reads]
            assert len(set(every)) == len(every), "two members read the same"
        return beaten

    def counts(self) -> list[int]:
        return [len(reads) for reads in self.reads.values()]


def test_a_member_that_joins_gets_its_share_once_the_others_have_given_it_away() -> None:
    harness = GroupHarness()
    assert harness.join("a").epoch == 1 and harness.counts() == [4]
    assert harness.join("b").epoch == 2 and harness.counts() == [4, 0]
    first = harness.beat("a")
    assert (first.epoch, harness.counts()) == (1, [2, 0]), "a is informed what to stop reading"
    assert harness.beat("b").assignment is None and harness.group.state == "Reconciling"
    assert harness.beat("a").epoch == 2, "it has stopped"
    harness.beat("b")
    assert harness.counts() == [2, 2] and harness.group.state == "Stable"
    assert harness.beat("a").assignment is None and not harness.out


def test_a_member_that_is_silent_or_keeps_what_it_should_give_away_is_out() -> None:
    harness = GroupHarness()
    harness.join("a")
    harness.join("b")
    harness.beat("a")
    for _ in range(3):
        harness.now_ms += 10_000
        harness.beat("b")
        harness.request("a", 1)  # alive, and continues reading
        harness.group.tick(harness.now_ms)
        harness.settle()
    assert harness.request("a", 1).error == Code.UNKNOWN_MEMBER_ID
    del harness.reads["a"]
    harness.beat("b")
    assert harness.counts() == [4]
    harness.now_ms += CONSUMER_SESSION_MS
    harness.group.tick(harness.now_ms)
    harness.settle()
    assert harness.group.state == "Empty" and "no heartbeat" in harness.machine.groups.groups["g"].rebalances[-1].why


def test_a_static_member_is_back_with_what_it_had() -> None:
    harness = GroupHarness()
    harness.join("a", instance="i")
    harness.join("b")
    for member in "abab":
        harness.beat(member)
    had = harness.reads.pop("a")
    assert harness.join("c", instance="i").error == Code.UNRELEASED_INSTANCE_ID
    assert harness.request("a", STATIC_LEAVE_EPOCH, instance="i").error == Code.NONE
    assert harness.join("c", instance="i").error == Code.NONE and harness.reads["c"] == had
    assert harness.request("a", 2, instance="i").error == Code.FENCED_INSTANCE_ID
    assert harness.beat("b").assignment is None


@pytest.mark.parametrize("is_coordinator_replaced", [False, True])
def test_an_assignment_is_repeated_until_the_member_reports_it(is_coordinator_replaced: bool) -> None:
    """After a heartbeat has timed out, librdkafka continues without sending a full one."""
    harness = GroupHarness()
    harness.join("a")
    harness.beat("a")
    harness.join("b")
    harness.beat("b")
    for member in "ab":  # a revocation, then a grant; neither changes the member's epoch
        lost = harness.request(member, harness.epochs[member])
        assert lost.assignment is not None
        if is_coordinator_replaced:
            harness.group = harness.coordinator()
        assert harness.request(member, harness.epochs[member]) == lost
        assert harness.beat(member) == lost
        harness.beat(member)
        assert harness.request(member, harness.epochs[member]).assignment is None
    assert harness.counts() == [2, 2]


def test_a_lost_answer_is_asked_for_again_and_a_wrong_epoch_refused() -> None:
    harness = GroupHarness()
    harness.join("a")
    harness.join("b")
    harness.beat("a")
    owned = group_by_topic([*harness.reads["a"]])
    lost = harness.request("a", 1, owned=owned)
    assert lost.epoch == 2
    assert harness.request("a", 1, owned=owned, rebalance_ms=1, topics=("t",)) == lost._replace(assignment=owned)
    assert harness.request("a", 1).error == harness.request("a", 7).error == Code.FENCED_MEMBER_EPOCH
    assert harness.request("a", LEAVE_EPOCH).epoch == LEAVE_EPOCH and harness.request("a", 2).error == Code.UNKNOWN_MEMBER_ID


def test_a_partitions_owner_may_commit_offsets_with_an_earlier_member_epoch() -> None:
    harness = GroupHarness()
    harness.join("a")
    harness.join("b")
    for member in "aab":
        harness.beat(member)
    kept, moved = min(harness.reads["a"]), min(harness.reads["b"])

    def commit(member: str, epoch: int, key: PartitionKey) -> Code:
        return harness.machine.groups.commit_error(OffsetCommit("g", (PartitionOffset(*key, 1),), epoch, member))

    assert [commit("a", 2, kept), commit("a", 1, kept), commit("b", 2, moved)] == [Code.NONE] * 3
    assert [commit("a", 1, moved), commit("b", 1, moved), commit("a", 3, kept)] == [Code.STALE_MEMBER_EPOCH] * 3
    assert commit("c", 2, kept) == Code.UNKNOWN_MEMBER_ID


def test_a_topic_that_comes_later_is_read_and_another_coordinator_continues() -> None:
    harness = GroupHarness()
    harness.join("a", "t", "u")
    assert harness.driver.run(CreateTopic(OTHER, "u", ((1,),) * 2).encoded()).is_done
    harness.group.unload()
    assert harness.request("a", 1).error == Code.NOT_COORDINATOR
    harness.group = harness.coordinator()
    harness.group.topics_changed(harness.now_ms)
    harness.settle()
    harness.beat("a")
    assert harness.counts() == [6] and (OTHER, 1) in harness.reads["a"]


def test_topics_that_match_a_pattern_are_read_as_they_come_and_go() -> None:
    harness = GroupHarness()

    def changed(command: Command) -> None:
        assert harness.driver.run(command.encoded()).is_done
        harness.patterns.topics_changed()
        harness.group.topics_changed(harness.now_ms)
        harness.settle()
        harness.beat("a")
        harness.beat("a")

    harness.join("a", "t", pattern="u.*|tt")
    assert harness.counts() == [4]
    changed(CreateTopic(OTHER, "ultra", ((1,),) * 2))
    assert harness.counts() == [6] and (OTHER, 1) in harness.reads["a"]
    changed(CreateTopic(bytes(16), "not-ultra", ((1,),)))
    assert harness.counts() == [6]
    changed(DropTopic(TOPIC))
    assert harness.reads["a"] == {(OTHER, 0), (OTHER, 1)}
    harness.beat("a", pattern="")
    assert harness.counts() == [0], "it wants none of them any more"


def test_a_coordinator_that_cannot_match_a_pattern_keeps_the_assignments() -> None:
    harness = GroupHarness()
    harness.join("a", "none", pattern="t")
    row = harness.machine.groups.consumers.members["g", "a"]
    harness.machine.groups.consumers.members.put(replace(row, pattern="("))
    harness.join("b")
    for member in "aab":
        harness.beat(member)
    assert harness.counts() == [2, 2]


@given(st.lists(st.tuples(st.sampled_from("abcd"), st.sampled_from(["join", "beat", "beat", "leave"])), max_size=40))
def test_whatever_happens_no_two_read_the_same_and_all_is_read_in_the_end(events: list[tuple[str, str]]) -> None:
    harness = GroupHarness()
    for member, what in [*events, ("a", "join")]:
        if what == "join" and member not in harness.reads:
            harness.join(member)
        elif what == "beat" and member in harness.reads:
            harness.beat(member)
        elif what == "leave" and member in harness.reads:
            del harness.reads[member]
            harness.request(member, LEAVE_EPOCH)
    for _ in range(3):
        for member in harness.reads:
            harness.beat(member)
    assert sum(harness.counts()) == 4 and max(harness.counts()) - min(harness.counts()) <= 1 and harness.group.state == "Stable"


@given(
    st.dictionaries(st.sampled_from("abcde"), st.sets(st.sampled_from([b"1", b"2", b"3"]))),
    st.fixed_dictionaries({topic: st.integers(0, 9) for topic in (b"1", b"2", b"3")}),
    st.dictionaries(st.tuples(st.sampled_from([b"1", b"2"]), st.integers(0, 9)), st.sampled_from("abcdef")),
)
def test_assignors_give_each_partition_that_is_wanted_to_one_who_wants_it(
    wants: dict[str, set[bytes]], partitions: dict[bytes, int], has: dict[PartitionKey, str]
) -> None:
    wants = dict(sorted(wants.items()))
    every = sorted((topic, number) for topic, count in partitions.items() for number in range(count))
    wanted = [key for key in every if any(key[0] in topics for topics in wants.values())]
    for assignor in ASSIGNORS.values():
        given_away = assignor(wants, partitions, has)
        assert sorted(key for all_of_it in given_away.values() for key in all_of_it) == wanted
        assert all(key[0] in wants[member] for member, all_of_it in given_away.items() for key in all_of_it)
    given_away = assign_uniform(wants, partitions, has)
    for topic in partitions:
        readers = [given_away[member] for member in wants if topic in wants[member]]
        least = min(map(len, readers), default=0)
        having = [len(keys_of_it) for keys_of_it in readers if topic in dict(keys_of_it)]
        assert all(count - least <= 1 for count in having), "one of them could give one away"


def test_uniform_moves_as_little_as_it_can_and_ranges_are_alike_for_all_topics() -> None:
    topics = {TOPIC: 6, OTHER: 6}
    wants = {name: set(topics) for name in "abc"}
    before = assign_uniform(wants, topics, {})
    had = {key: name for name, all_of_it in before.items() for key in all_of_it}
    after = assign_uniform({name: set(topics) for name in "abcd"}, topics, had)
    assert [len(all_of_it) for all_of_it in after.values()] == [3, 3, 3, 3]
    assert all(set(after[name]) < set(before[name]) for name in "abc")
    assert assign_range(wants, topics, {})["b"] == [(TOPIC, 2), (TOPIC, 3), (OTHER, 2), (OTHER, 3)]


def test_shares_are_what_they_were_made_of() -> None:
    given_away = [(OTHER, 1), (TOPIC, 2), (TOPIC, 0)]
    assert group_by_topic(given_away) == (TopicPartitions(TOPIC, (0, 2)), TopicPartitions(OTHER, (1,))) and {
        *partition_keys(group_by_topic(given_away))
    } == {*given_away}


@pytest.mark.parametrize("is_done", [False, True])
def test_a_pending_heartbeat_gets_not_coordinator_if_its_command_is_rejected(is_done: bool) -> None:
    harness, received = GroupHarness(), list[HeartbeatResult]()
    joining = ConsumerHeartbeat("a", JOIN_EPOCH, rebalance_ms=1, topics=("t",), owned=())
    harness.group.consumer_heartbeat(harness.now_ms, joining, received.append)
    if is_done:
        harness.settle()
    else:
        harness.group.on_proposal_done(harness.now_ms, False)
    assert [beaten.error for beaten in received] == [Code.NONE if is_done else Code.NOT_COORDINATOR]


def test_a_topic_is_shared_out_though_the_log_lost_the_first_word_of_it() -> None:
    harness = GroupHarness()
    harness.join("a", "t", "u")
    harness.driver.run(CreateTopic(OTHER, "u", ((1,),)).encoded())
    harness.group.topics_changed(harness.now_ms)
    harness.out.clear()
    harness.group.on_proposal_done(harness.now_ms, False)
    harness.settle()
    harness.beat("a")
    assert harness.counts() == [5]


@pytest.mark.parametrize("back_as", ["a", "b"])
def test_nothing_is_left_of_the_absence_of_a_static_member(back_as: str) -> None:
    harness = GroupHarness()
    harness.join("a", instance="i")
    harness.request("a", STATIC_LEAVE_EPOCH, instance="i")
    del harness.reads["a"]
    harness.now_ms += CONSUMER_SESSION_MS - 1
    epoch = harness.join(back_as, instance="i").epoch
    assert harness.join("c", instance="i").error == Code.UNRELEASED_INSTANCE_ID
    harness.group.tick(harness.now_ms + 1)
    harness.settle()
    assert harness.beat(back_as).epoch == epoch


def test_a_grant_is_withdrawn_without_waiting_for_a_busy_member_to_apply_it() -> None:
    harness = GroupHarness()
    harness.join("a")
    harness.join("b")
    assert len(partition_keys(harness.request("a", 1).assignment)) == 2


@pytest.mark.parametrize("back_as", ["a", "b"])
def test_a_static_member_can_return_with_another_rebalance_timeout(back_as: str) -> None:
    harness = GroupHarness()
    harness.request("a", JOIN_EPOCH, instance="i", rebalance_ms=1_000, topics=("t",), owned=())
    harness.request("a", STATIC_LEAVE_EPOCH, instance="i")
    harness.join(back_as, instance="i")
    harness.join("c")
    harness.beat(back_as)
    harness.group.tick(harness.now_ms + 1_000)
    harness.settle()
    assert harness.beat(back_as).error == Code.NONE
