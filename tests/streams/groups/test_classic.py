"""The classic protocol of one group: what members hear, in which order, and when."""

from __future__ import annotations

from loggos.protocols.kafka.codec import writer
from loggos.protocols.kafka.errors import Code
from loggos.streams.groups.classic import ClassicGroupState
from tests.streams.groups.kit import Room


def test_members_join_and_the_leader_shares_out() -> None:
    room = Room()
    a, b = room.two()
    assert (a.leader, b.leader, a.generation, b.members) == (a.member, a.member, 2, ())
    assert [member for member, *_ in a.members] == [a.member, b.member]
    assert room.beat(a) == room.beat(b) == Code.NONE
    reasons = [each.why for each in room.log.groups["g"].rebalances]
    assert reasons == [f"{a.member} (a at h) joined", f"{b.member} (b at h) joined"]


def test_who_is_silent_is_left_out_and_the_others_hear_of_it() -> None:
    room = Room()
    a, b = room.two()
    for _ in range(4):
        room.pass_ms(3_000)
        found = room.beat(a)
    assert found == Code.REBALANCE_IN_PROGRESS and room.beat(b) == Code.UNKNOWN_MEMBER_ID
    room.join("a", a.member)
    assert room.heard["a"].generation == 3 and [member for member, *_ in room.heard["a"].members] == [a.member]
    assert "sent no heartbeat for 10000 ms" in room.log.groups["g"].rebalances[-1].why


def test_the_last_one_to_leave_leaves_an_empty_group() -> None:
    room = Room()
    a, b = room.two()
    assert room.leave(b.member) == Code.NONE and room.leave(b.member) == Code.UNKNOWN_MEMBER_ID
    assert room.leave(a.member) == Code.NONE and room.group.phase is ClassicGroupState.EMPTY and room.group.is_idle
    group = room.log.groups["g"]
    assert (group.leader, group.protocol, room.log.members_in("g")) == ("", "", []) and group.empty_ms > 0


def test_who_does_not_rejoin_in_time_is_out() -> None:
    room = Room()
    a, b = room.two()
    assert room.join("c") is None
    room.join("a", a.member)
    for _ in range(12):
        room.pass_ms(5_000)
        room.beat(b)  # alive, but it never comes
    assert [member for member, *_ in room.heard["a"].members] == [a.member, room.heard["c"].member]


def test_a_new_coordinator_goes_on_and_gives_everybody_a_full_session() -> None:
    room = Room()
    a, b = room.two()
    room.pass_ms(9_000)
    room.group.unload()
    assert room.beat(a) == Code.NOT_COORDINATOR
    room.group = room.coordinator()
    room.pass_ms(9_000)
    assert room.beat(a) == room.beat(b) == Code.NONE
    synced = room.sync("b", b)
    assert synced is not None and synced.assignment == b"1"


def test_a_coordinator_whose_word_the_log_refuses_looks_again() -> None:
    room = Room()
    a, b = room.two()
    late, room.group = room.group, room.coordinator()
    room.leave(b.member)
    room.join("a", a.member)
    assert room.heard["a"].generation == 3
    room.group = late
    assert room.join("c") is None, "it still waits for a and b"
    assert room.join("a", a.member) is None and room.join("b", b.member) == (Code.NOT_COORDINATOR, b.member, *room.heard["b"][2:])
    assert room.heard["c"].error == room.heard["a"].error == Code.NOT_COORDINATOR
    assert sorted(late.members) == [a.member]


def test_what_is_asked_while_the_log_is_slow_waits_for_it() -> None:
    room = Room()
    room.is_slow = True
    assert room.join("a") is None and room.join("b") is None
    room.take()
    assert room.heard["a"].generation == 1 and "b" not in room.heard
    assert room.beat(room.heard["a"]) == Code.REBALANCE_IN_PROGRESS


def test_an_id_comes_before_the_first_join() -> None:
    room = Room()
    told = room.join("a", needs_id=True)
    assert told is not None and told.error == Code.MEMBER_ID_REQUIRED
    joined = room.join("a", told.member, needs_id=True)
    assert joined is not None and (joined.error, joined.member) == (Code.NONE, told.member)
    unknown = room.join("b", "b-7", needs_id=True)
    assert unknown is not None and unknown.error == Code.UNKNOWN_MEMBER_ID


def test_an_empty_group_waits_for_more_members() -> None:
    room = Room(first_delay_ms=3_000)
    assert room.join("a") is None
    room.pass_ms(2_000)
    assert room.join("b") is None
    room.pass_ms(2_900)
    assert not {"a", "b"} & set(room.heard)
    room.pass_ms(200)
    assert room.heard["a"].generation == room.heard["b"].generation == 1


def test_a_static_member_comes_back_without_a_rebalance() -> None:
    room = Room()
    first = room.join("a", instance="i")
    assert first is not None and first.error == Code.NONE
    room.sync("a", first, {first.member: b"0"}, "i")
    room.pass_ms(5_000)
    again = room.join("a", instance="i", supports_skip_assignment=True)
    assert again is not None and (again.generation, again.skip_assignment) == (1, True) and again.member != first.member
    synced = room.sync("a", again, instance="i")
    assert synced is not None and synced.assignment == b"0"
    assert room.beat(first, "i") == Code.FENCED_INSTANCE_ID and room.beat(again, "i") == Code.NONE
    old = room.join("a", instance="i")
    assert old is not None and (old.skip_assignment, old.leader) == (False, again.member), (
        "it must not take itself for the leader"
    )
    changed = room.join("a", instance="i", protocols=(("range", b"other"),))
    assert changed is not None and changed.generation == 2


def test_members_agree_on_an_assignor_that_all_know() -> None:
    room = Room()
    a = room.join("a", protocols=(("x", b""), ("y", b""), ("z", b"")))
    assert a is not None and a.protocol == "x"
    none = room.join("b", protocols=(("w", b""),))
    assert none is not None and none.error == Code.INCONSISTENT_GROUP_PROTOCOL
    assert room.join("b", protocols=(("z", b""), ("y", b"b"))) is None
    assert room.join("c", protocols=(("z", b""), ("y", b""))) is None
    room.join("a", a.member, protocols=(("x", b""), ("y", b""), ("z", b"")))
    assert room.heard["c"].protocol == "z"


def test_a_coordinator_that_was_held_up_blames_nobody() -> None:
    room = Room()
    a, _ = room.two()
    room.now_ms += 60_000
    room.group.tick(room.now_ms)
    assert room.beat(a) == Code.NONE and len(room.group.members) == 2


def test_sessions_that_end_together_with_a_rebalance_leave_the_group_to_who_joined() -> None:
    room = Room(first_delay_ms=1)
    for name in "ab":
        room.join(name, rebalance_ms=10_000)
    room.pass_ms(100)
    assert room.beat(room.heard["a"]) == room.beat(room.heard["b"]) == Code.NONE
    assert room.join("c", rebalance_ms=10_000) is None
    room.pass_ms(10_000)
    assert [member for member, *_ in room.heard["c"].members] == [room.heard["c"].member]


def test_who_waited_for_a_leader_that_died_has_a_session_to_join_again() -> None:
    room = Room(first_delay_ms=1)
    for name in "ab":
        room.join(name)
    room.pass_ms(1)
    b = room.heard["b"]
    assert room.sync("b", b) is None
    room.pass_ms(11_000)
    assert room.heard["b"].error == Code.REBALANCE_IN_PROGRESS
    room.join("b", b.member)
    assert (room.heard["b"].error, room.heard["b"].leader) == (Code.NONE, b.member)


def test_a_static_member_that_owned_partitions_comes_back_without_a_rebalance() -> None:
    room = Room()

    def generation(topic: str, **more: object) -> int:
        metadata = bytearray(b"\0\2")
        writer("ConsumerProtocolSubscription", "data", 2)(metadata, {"topics": [topic], **more})
        joined = room.join("a", instance="i", protocols=(("range", bytes(metadata)),))
        assert joined is not None
        room.sync("a", joined, {joined.member: b"0"}, "i")
        return joined.generation

    assert generation("t", generation_id=4, owned_partitions=[{"topic": "t", "partitions": [0]}]) == 1
    assert generation("t") == 1, "a process that has just started owns nothing"
    assert generation("u") == 2


def test_an_emptied_group_keeps_its_protocol_type() -> None:
    room = Room()
    for joined in room.two():
        room.leave(joined.member)
    assert not room.log.has_members("g")
    assert (room.log.groups["g"].protocol_type, room.log.groups["g"].protocol) == ("consumer", "")
