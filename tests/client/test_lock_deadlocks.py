"""Cycles in the wait-for graph of locks."""

import pytest

from loggos.client.lock_deadlocks import DEADLOCKS_MAX, find_deadlocks, lasting_deadlocks
from loggos.client.lock_inspection import Listing, QueueEntry, lock_state

MARKERS = {"w": "__lock__", "r": "__rlock__", "l": "latch-"}


def locks(*queues):
    """A queue is written as "w1 r2:x": a writer of session 1, and a reader of session 2 with the identifier x."""
    states = []
    for number, queue in enumerate(queues):
        path = f"/{number}"
        entries = []
        for turn, word in enumerate(queue.split()):
            session, _, identifier = word[1:].partition(":")
            entries.append(QueueEntry(f"{path}/{session}{MARKERS[word[0]]}{turn:010}", identifier, session=int(session)))
        states.append(lock_state(path, {path: Listing(children=tuple(entries))}))
    return states


CASES = {
    "opposite orders": (["w1 w2", "w2 w1"], [([1, 2], False)]),
    "a chain": (["w1 w2", "w2 w3"], []),
    "three and a bystander": (["w1 w4 w2", "w2 w3", "w3 w1", "w4"], [([1, 2, 3], False)]),
    "readers share": (["r1 r2", "r2 r1"], []),
    "a reader behind a writer": (["r1 w3 r2", "w2 w1"], [([1, 2], False)]),
    "the second reader": (["r3 r1 w2", "w2 r1"], [([1, 2], False)]),
    "two upgrades": (["r1 r2 w1 w2"], [([1, 2], False)]),
    "pools of readers": (["r1 r2 w3 r1 r2"], []),
    "pools of writers": (["w1 w2 w1 w2"], []),
    "unnamed threads": (["w1 w1", "w1 w1"], []),
    "named threads": (["w1:a w1:b", "w1:b w1:a"], [([1, 1], False)]),
    "independent threads": (["w1:a w2", "w2 w1:b"], []),
    "evident threads": (["w1 w2 w1", "w2 w1"], [([1, 2], True)]),
    "latches": (["l1 l2", "l2 l1"], []),
    "unreadable znodes": (["w0 w1", "w1 w0"], []),
}


@pytest.mark.parametrize(("queues", "expected"), CASES.values(), ids=CASES)
def test_cycles(queues, expected):
    found = find_deadlocks(locks(*queues))
    assert [(sorted(wait.waiter.session for wait in each.waits), each.has_threads) for each in found] == expected


def test_a_long_cycle_is_in_order():
    [found] = find_deadlocks(locks(*(f"w{each + 1} w{(each + 1) % 2000 + 1}" for each in range(2000))))
    assert len(found.waits) == 2000
    assert [wait.holder.session for wait in found.waits[:-1]] == [wait.waiter.session for wait in found.waits[1:]]


def test_the_number_of_cycles_is_bounded():
    assert len(find_deadlocks(locks(*(f"w{each} w{each ^ 1}" for each in range(2, 100))))) == DEADLOCKS_MAX


def test_a_cycle_must_be_seen_twice():
    cycle = locks("w1 w2", "w2 w1")
    assert len(lasting_deadlocks(cycle, lambda _: cycle)) == 1
    assert lasting_deadlocks(cycle, lambda _: locks("w1 w2", "w2")) == []
