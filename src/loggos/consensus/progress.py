"""What a leader knows of one follower: how far it is, and how long its answers take. Kept by the leader (leader.py)."""

from __future__ import annotations

from loggos.base.ids import Incarnation, Slot
from loggos.consensus.acceptor import NO_SLOT


class PeerProgress:
    """What the leader knows of one follower."""

    __slots__ = (
        "has_waiters", "backoff_ms", "chosen", "furthest", "heard_ms", "held", "incarnation", "patient_ms", "read_round", "timed",
        "told", "took_ms", "vote_timed", "vote_took_ms", "voted",
    )  # fmt: skip

    def __init__(self, now_ms: int) -> None:
        self.incarnation = Incarnation(0)  # of the life that last answered
        self.heard_ms = now_ms
        self.chosen = NO_SLOT
        self.held = NO_SLOT  # it holds everything up to this slot, durable or soon
        self.read_round = 0
        self.voted = NO_SLOT  # its disk has everything up to this slot
        self.vote_took_ms = 0  # how long its disk took lately, the way there and back included: the longest, fading
        self.has_waiters = True  # somebody there waits for what is chosen, as far as this node knows
        self.patient_ms = now_ms  # entries were sent, or sent again, or it got further: since then it is waited for
        self.reset_timing()

    def reset_timing(self) -> None:
        """Nothing is known of how slow the way to it is, nor of how far it is: what it had in memory only may be lost."""
        self.furthest = NO_SLOT  # of all that it said since
        self.told = NO_SLOT  # it hears of this leader's own votes up to this slot, when the disk has them
        self.backoff_ms = 0  # after what was sent again without effect
        self.timed: tuple[Slot, int] | None = None  # a slot and when it was sent: how long its answer takes is measured
        self.took_ms = 0  # how long answers took lately, which may come before its disk has what was sent: the longest, fading
        self.vote_timed: tuple[Slot, int] | None = None  # the same for its votes

    def record_sent(self, upto: Slot, now_ms: int) -> None:
        """Entries were sent for the first time."""
        self.patient_ms = now_ms
        if self.timed is None:
            self.timed = upto, now_ms
        if self.vote_timed is None:
            self.vote_timed = upto, now_ms

    def record_vote(self, last: Slot, now_ms: int) -> None:
        """Its disk has everything up to `last`."""
        self.voted = max(self.voted, last)
        if self.vote_timed is not None and self.vote_timed[0] <= self.voted:
            self.vote_took_ms = max(now_ms - self.vote_timed[1], self.vote_took_ms * 3 // 4)
            self.vote_timed = None

    def record_reply(self, now_ms: int) -> None:
        """It has said how far it is: perhaps further than before."""
        furthest = max(self.held, self.chosen)
        if furthest <= self.furthest:
            return
        self.furthest, self.patient_ms, self.backoff_ms = furthest, now_ms, 0
        if self.timed is not None and self.timed[0] <= furthest:
            self.took_ms = max(now_ms - self.timed[1], self.took_ms * 3 // 4)
            self.timed = None
