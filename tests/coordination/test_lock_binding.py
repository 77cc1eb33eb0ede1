"""Binding to a lock, and what other machines hear of coordination."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from loggos.base import events
from loggos.base.events import Event, LockBound, LockReleased, SessionEnded
from loggos.base.ids import Stamps
from loggos.coordination.commands import BIND, BIND_HEADER, BIND_LEVEL, Outcome, encode_bind
from loggos.coordination.state_machine import CoordinationStateMachine
from tests.coordination.kit import Driver, close, create, delete, multi, set_data

EPHEMERAL = 1
NO_NODE, MARSHALLING, UNIMPLEMENTED = -101, -5, -6
NOW = Stamps(1, 1, BIND_LEVEL)


def events_of(outcome: Outcome, *kinds: events.EventType) -> list[Event]:
    return list(CoordinationStateMachine.events(outcome, kinds or CoordinationStateMachine.EMITS))


def test_binding_fails_unless_that_very_node_is_there() -> None:
    driver = Driver()
    client = driver.client()
    client.run(create(b"/lock"), create(b"/other"))
    czxid = driver.machine.tree.nodes[b"/lock"].czxid
    bound = driver.apply(encode_bind(b"/lock", czxid, b"producer 7"))
    assert (bound.codes, events_of(bound)) == ([0], [LockBound(b"/lock", czxid, b"producer 7")])
    assert events_of(bound, LockReleased) == []
    for path, token in ((b"/lock", czxid + 1), (b"/other", czxid), (b"/none", czxid)):
        refused = driver.apply(encode_bind(path, token, b"producer 7"))
        assert (refused.codes, events_of(refused)) == ([NO_NODE], []), path
    client.run(delete(b"/lock"), create(b"/lock"))
    assert driver.apply(encode_bind(b"/lock", czxid, b"")).codes == [NO_NODE], "another node at the same path is another lock"


def test_a_lock_is_also_bound_by_the_path_under_which_its_holders_queue() -> None:
    driver = Driver()
    client = driver.client()
    client.run(create(b"/jobs"), create(b"/jobs/b-1"), create(b"/jobs/a-2"))
    first, second = (driver.machine.tree.nodes[path].czxid for path in (b"/jobs/b-1", b"/jobs/a-2"))
    bound = driver.apply(encode_bind(b"/jobs", first, b""))
    assert events_of(bound) == [LockBound(b"/jobs", first, b"")]
    assert driver.apply(encode_bind(b"/jobs", second, b"")).codes == [NO_NODE], "he waits for the lock"
    client.run(delete(b"/jobs/b-1"))
    assert driver.apply(encode_bind(b"/jobs", first, b"")).codes == [NO_NODE]
    assert driver.apply(encode_bind(b"/jobs", second, b"")).codes == [0]


def test_a_node_that_came_from_a_snapshot_binds_the_same_holder() -> None:
    driver, restored = Driver(), CoordinationStateMachine()
    driver.client().run(create(b"/jobs"), create(b"/jobs/b-1"), create(b"/jobs/a-2"), create(b"/jobs/c-3"))
    restored.restore(driver.machine.snapshot())
    for path, code in ((b"/jobs/b-1", 0), (b"/jobs/a-2", NO_NODE), (b"/jobs/c-3", NO_NODE)):
        command = encode_bind(b"/jobs", driver.machine.tree.nodes[path].czxid, b"")
        assert driver.apply(command).codes == restored.apply(9, NOW, command, False).codes == [code], path


def test_before_its_level_a_bind_is_no_command() -> None:
    """As every release applied it that did not know it: no index, no mark."""
    machine = CoordinationStateMachine()
    command = encode_bind(b"/zookeeper", 0, b"")
    older = machine.apply(1, Stamps(1, 1, BIND_LEVEL - 1), command, False)
    assert (older.codes, older.marks, older.refused) == ([], [], UNIMPLEMENTED)
    assert machine.apply(1, NOW, command, False).codes == [0]


@given(st.binary(max_size=30))
def test_any_bytes_behind_bind_are_answered(rest: bytes) -> None:
    outcome = CoordinationStateMachine().apply(1, NOW, bytes((BIND,)) + rest, False)
    is_whole = len(rest) >= BIND_HEADER.size - 1 and len(rest) - BIND_HEADER.size + 1 >= int.from_bytes(rest[8:10])
    assert outcome.codes == [NO_NODE] if is_whole else outcome.refused == MARSHALLING


def test_deleted_znodes_and_ended_sessions_emit_events_in_order() -> None:
    driver = Driver()
    keeper, owner, idle = driver.client(), driver.client(), driver.client()
    keeper.run(create(b"/a"), create(b"/b"), create(b"/c"))
    owner.run(create(b"/b/2", flags=EPHEMERAL), create(b"/b/1", flags=EPHEMERAL))
    czxid = {path: node.czxid for path, node in driver.machine.tree.nodes.items()}

    assert events_of(keeper.run(set_data(b"/a", b"1"), create(b"/d"))) == []
    assert events_of(keeper.run(delete(b"/a"), delete(b"/none"), delete(b"/c"))) == [
        LockReleased(b"/a", czxid[b"/a"]),
        LockReleased(b"/c", czxid[b"/c"]),
    ]
    assert events_of(keeper.run(multi(delete(b"/d"), delete(b"/none")))) == [], "what was taken back has not happened"
    gone = [LockReleased(b"/b/1", czxid[b"/b/1"]), LockReleased(b"/b/2", czxid[b"/b/2"])]
    ended = owner.run(close())
    assert events_of(ended) == [*gone, SessionEnded(owner.session)]
    assert events_of(ended, SessionEnded) == [SessionEnded(owner.session)]
    seen = driver.machine.sessions[idle.session].last_seen
    assert events_of(driver.expire((idle.session, seen))) == [SessionEnded(idle.session)]


@pytest.mark.parametrize("event", [LockBound(b"/a", 5, b"\xff"), LockReleased(b"/a", 2**62), SessionEnded(2**62)])
def test_every_kind_crosses_a_socket(event: Event) -> None:
    assert events.decoder(CoordinationStateMachine.EMITS)(events.encode(event)) == event


def test_an_event_signature_lists_its_name_and_field_types() -> None:
    assert events.signature(LockReleased) == "LockGone(path: bytes, czxid: int)"
