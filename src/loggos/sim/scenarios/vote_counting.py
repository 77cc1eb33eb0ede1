"""Who takes a slot for chosen must be right about whose disks have it: that is told at the moment of counting, so that a check
need not wait until a wrong count is felt as two values."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from loggos.base.ids import Ballot, Incarnation, NodeId, Slot
from loggos.consensus.engine import Paxos
from loggos.consensus.leader import Leadership

VoterIncarnation = tuple[NodeId, Incarnation]
# The engine that counted, the slot and the ballot, and whose votes it may have counted: a quorum of these must have the slot.
OnChosen = Callable[[Paxos, Slot, Ballot, list[VoterIncarnation]], None]


def vote_reporting_engine(base: type[Any], on_chosen: OnChosen) -> type[Any]:
    """An engine type that says what it takes for chosen because of votes."""

    class VoteReportingEngine(base):  # type: ignore[misc]
        def advance(self, lead: Leadership) -> None:
            before = self.log.chosen
            super().advance(lead)
            self._report_chosen(before, lead.ballot, list(self.membership.voters))

        def learn_by_votes(self) -> None:
            before = self.log.chosen
            super().learn_by_votes()
            self._report_chosen(before, self.leader_ballot, [self.node, self.leader])

        def _report_chosen(self, before: Slot, ballot: Ballot, voters: list[NodeId]) -> None:
            incarnations = [(node, self.membership.voters[node].incarnation) for node in voters if node in self.membership.voters]
            for slot in range(before + 1, self.log.chosen + 1):
                on_chosen(self, Slot(slot), ballot, incarnations)

    VoteReportingEngine.__name__ = base.__name__
    return VoteReportingEngine
