"""The witness of read barriers: what anybody knew before the question must be in the answer."""

from __future__ import annotations

from loggos.base.ids import Ballot, Index, NodeId, Slot
from loggos.consensus.paxos.messages import HeartbeatReply
from loggos.sim.checkers.history import Violation
from loggos.sim.scenarios.read_barrier_invariants import ReadBarrierChecker

ONE, TWO = NodeId(1), NodeId(2)
ANSWER = [(ONE, HeartbeatReply(Ballot(257), Slot(0), Slot(0), 1))]


def test_a_grant_covers_what_was_delivered_anywhere_before_the_question() -> None:
    violations: list[Violation] = []
    witness = ReadBarrierChecker(violations, HeartbeatReply)
    witness.delivered(Slot(7))
    witness.requested(ONE, 5)
    witness.requested(TWO, 5)
    witness.requested(TWO, 6)
    witness.delivered(Slot(9))
    witness.requested(ONE, 6)
    witness.sent(TWO, ANSWER)
    witness.granted(ONE, [(5, Slot(7)), (6, Slot(9))], 2)
    witness.granted(TWO, [(5, Slot(-1))], 2)
    assert violations == []
    witness.granted(TWO, [(6, Slot(6))], 2)
    assert [violation.rule for violation in violations] == ["barrier"] and "slot 7" in violations[0].message


def test_a_quorum_must_have_spoken_since_the_question() -> None:
    violations: list[Violation] = []
    witness = ReadBarrierChecker(violations, HeartbeatReply)
    witness.sent(TWO, ANSWER)
    witness.requested(ONE, 5)
    witness.requested(ONE, 6)
    witness.granted(ONE, [(5, Slot(0))], 1)
    assert violations == []
    witness.granted(ONE, [(6, Slot(0))], 2)
    assert [violation.rule for violation in violations] == ["barrier"] and "a quorum is 2" in violations[0].message


def test_a_leader_grants_nothing_before_its_first_entry_is_chosen() -> None:
    violations: list[Violation] = []
    witness = ReadBarrierChecker(violations, HeartbeatReply)
    witness.granted_by(ONE, Slot(4), [4, 5, -1])
    witness.granted_by(ONE, Slot(0), [-1])
    assert violations == []
    witness.granted_by(ONE, Slot(4), [3])
    witness.granted_by(ONE, Slot(0), [3])
    assert [violation.rule for violation in violations] == ["barrier", "barrier"]


def test_a_caller_is_answered_when_its_node_has_what_any_node_had() -> None:
    violations: list[Violation] = []
    witness = ReadBarrierChecker(violations, HeartbeatReply)
    witness.completed(ONE, Index(9), known=Index(9))
    witness.completed(ONE, None, known=Index(9))
    assert violations == []
    witness.completed(ONE, Index(8), known=Index(9))
    assert [violation.rule for violation in violations] == ["barrier"] and "index 8" in violations[0].message
