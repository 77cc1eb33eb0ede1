"""The classic protocol of one group: what members hear, in which order, and when."""

from __future__ import annotations

from loggos.protocols.kafka.codec import writer
from loggos.protocols.kafka.errors import Code
from loggos.streams.groups.classic import ClassicGroupState
from tests.streams.groups.kit import GroupHarness


def test_members_join_and_the_leader_shares_out() -> None:
    harness = GroupHarness()
    a, b = harness.two()
    assert (a.leader, b.leader, a.generation, b.members) == (a.member, a.member, 2, ())
    assert [member for member, *_ in a.members] == [a.member, b.member]
    assert harness.beat(a) == harness.beat(b) == Code.NONE
    reasons = [each.why for each in harness.log.groups["g"].rebalances]
    assert reasons == [f"{a.member} (a at h) joined", f"{b.member} (b at h) joined"]


def test_a_member_without_heartbeats_is_removed_and_the_group_rebalances() -> None:
    harness = GroupHarness()
    a, b = harness.two()
    for _ in range(4):
        harness.pass_ms(3_000)
        found = harness.beat(a)
    assert found == Code.REBALANCE_IN_PROGRESS and harness.beat(b) == Code.UNKNOWN_MEMBER_ID
    harness.join("a", a.member)
    assert harness.received["a"].generation == 3 and [member for member, *_ in harness.received["a"].members] == [a.member]
    assert "sent no heartbeat for 10000 ms" in harness.log.groups["g"].rebalances[-1].why


def test_the_last_one_to_leave_leaves_an_empty_group() -> None:
    harness = GroupHarness()
    a, b = harness.two()
    assert harness.leave(b.member) == Code.NONE and harness.leave(b.member) == Code.UNKNOWN_MEMBER_ID
    assert harness.leave(a.member) == Code.NONE and harness.group.phase is ClassicGroupState.EMPTY and harness.group.is_idle
    group = harness.log.groups["g"]
    assert (group.leader, group.protocol, harness.log.members_in("g")) == ("", "", []) and group.empty_ms > 0


def test_a_member_that_does_not_rejoin_in_time_is_out() -> None:
    harness = GroupHarness()
    a, b = harness.two()
    assert harness.join("c") is None
    harness.join("a", a.member)
    for _ in range(12):
        harness.pass_ms(5_000)
        harness.beat(b)  # alive, but it never comes
    assert [member for member, *_ in harness.received["a"].members] == [a.member, harness.received["c"].member]


def test_a_new_coordinator_continues_and_gives_everybody_a_full_session() -> None:
    harness = GroupHarness()
    a, b = harness.two()
    harness.pass_ms(9_000)
    harness.group.unload()
    assert harness.beat(a) == Code.NOT_COORDINATOR
    harness.group = harness.coordinator()
    harness.pass_ms(9_000)
    assert harness.beat(a) == harness.beat(b) == Code.NONE
    synced = harness.sync("b", b)
    assert synced is not None and synced.assignment == b"1"


def test_a_stale_coordinator_reloads_the_group_when_its_command_is_rejected() -> None:
    harness = GroupHarness()
    a, b = harness.two()
    late, harness.group = harness.group, harness.coordinator()
    harness.leave(b.member)
    harness.join("a", a.member)
    assert harness.received["a"].generation == 3
    harness.group = late
    assert harness.join("c") is None, "it still waits for a and b"
    assert harness.join("a", a.member) is None
    assert harness.join("b", b.member) == (Code.NOT_COORDINATOR, b.member, *harness.received["b"][2:])
    assert harness.received["c"].error == harness.received["a"].error == Code.NOT_COORDINATOR
    assert sorted(late.members) == [a.member]


def test_join_requests_wait_for_pending_log_commands() -> None:
    harness = GroupHarness()
    harness.is_slow = True
    assert harness.join("a") is None and harness.join("b") is None
    harness.take()
    assert harness.received["a"].generation == 1 and "b" not in harness.received
    assert harness.beat(harness.received["a"]) == Code.REBALANCE_IN_PROGRESS


def test_an_id_comes_before_the_first_join() -> None:
    harness = GroupHarness()
    reported = harness.join("a", needs_id=True)
    assert reported is not None and reported.error == Code.MEMBER_ID_REQUIRED
    joined = harness.join("a", reported.member, needs_id=True)
    assert joined is not None and (joined.error, joined.member) == (Code.NONE, reported.member)
    unknown = harness.join("b", "b-7", needs_id=True)
    assert unknown is not None and unknown.error == Code.UNKNOWN_MEMBER_ID


def test_an_empty_group_waits_for_more_members() -> None:
    harness = GroupHarness(first_delay_ms=3_000)
    assert harness.join("a") is None
    harness.pass_ms(2_000)
    assert harness.join("b") is None
    harness.pass_ms(2_900)
    assert not {"a", "b"} & set(harness.received)
    harness.pass_ms(200)
    assert harness.received["a"].generation == harness.received["b"].generation == 1


def test_a_static_member_comes_back_without_a_rebalance() -> None:
    harness = GroupHarness()
    first = harness.join("a", instance="i")
    assert first is not None and first.error == Code.NONE
    harness.sync("a", first, {first.member: b"0"}, "i")
    harness.pass_ms(5_000)
    again = harness.join("a", instance="i", supports_skip_assignment=True)
    assert again is not None and (again.generation, again.skip_assignment) == (1, True) and again.member != first.member
    synced = harness.sync("a", again, instance="i")
    assert synced is not None and synced.assignment == b"0"
    assert harness.beat(first, "i") == Code.FENCED_INSTANCE_ID and harness.beat(again, "i") == Code.NONE
    old = harness.join("a", instance="i")
    assert old is not None and (old.skip_assignment, old.leader) == (False, again.member), (
        "it must not take itself for the leader"
    )
    changed = harness.join("a", instance="i", protocols=(("range", b"other"),))
    assert changed is not None and changed.generation == 2


def test_members_agree_on_an_assignor_that_all_know() -> None:
    harness = GroupHarness()
    a = harness.join("a", protocols=(("x", b""), ("y", b""), ("z", b"")))
    assert a is not None and a.protocol == "x"
    none = harness.join("b", protocols=(("w", b""),))
    assert none is not None and none.error == Code.INCONSISTENT_GROUP_PROTOCOL
    assert harness.join("b", protocols=(("z", b""), ("y", b"b"))) is None
    assert harness.join("c", protocols=(("z", b""), ("y", b""))) is None
    harness.join("a", a.member, protocols=(("x", b""), ("y", b""), ("z", b"")))
    assert harness.received["c"].protocol == "z"


def test_a_coordinator_that_was_held_up_blames_nobody() -> None:
    harness = GroupHarness()
    a, _ = harness.two()
    harness.now_ms += 60_000
    harness.group.tick(harness.now_ms)
    assert harness.beat(a) == Code.NONE and len(harness.group.members) == 2


def test_sessions_that_expire_at_the_rebalance_timeout_leave_only_the_joined_member() -> None:
    harness = GroupHarness(first_delay_ms=1)
    for name in "ab":
        harness.join(name, rebalance_ms=10_000)
    harness.pass_ms(100)
    assert harness.beat(harness.received["a"]) == harness.beat(harness.received["b"]) == Code.NONE
    assert harness.join("c", rebalance_ms=10_000) is None
    harness.pass_ms(10_000)
    assert [member for member, *_ in harness.received["c"].members] == [harness.received["c"].member]


def test_a_member_that_waited_for_a_leader_that_died_has_a_session_to_join_again() -> None:
    harness = GroupHarness(first_delay_ms=1)
    for name in "ab":
        harness.join(name)
    harness.pass_ms(1)
    b = harness.received["b"]
    assert harness.sync("b", b) is None
    harness.pass_ms(11_000)
    assert harness.received["b"].error == Code.REBALANCE_IN_PROGRESS
    harness.join("b", b.member)
    assert (harness.received["b"].error, harness.received["b"].leader) == (Code.NONE, b.member)


def test_a_static_member_that_owned_partitions_comes_back_without_a_rebalance() -> None:
    harness = GroupHarness()

    def generation(topic: str, **more: object) -> int:
        metadata = bytearray(b"\0\2")
        writer("ConsumerProtocolSubscription", "data", 2)(metadata, {"topics": [topic], **more})
        joined = harness.join("a", instance="i", protocols=(("range", bytes(metadata)),))
        assert joined is not None
        harness.sync("a", joined, {joined.member: b"0"}, "i")
        return joined.generation

    assert generation("t", generation_id=4, owned_partitions=[{"topic": "t", "partitions": [0]}]) == 1
    assert generation("t") == 1, "a process that has just started owns nothing"
    assert generation("u") == 2


def test_an_emptied_group_keeps_its_protocol_type() -> None:
    harness = GroupHarness()
    for joined in harness.two():
        harness.leave(joined.member)
    assert not harness.log.has_members("g")
    assert (harness.log.groups["g"].protocol_type, harness.log.groups["g"].protocol) == ("consumer", "")
