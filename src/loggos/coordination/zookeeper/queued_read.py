"""A request of a client that is answered behind earlier writes of the same session."""

from __future__ import annotations


class QueuedRead:
    """It is answered after the session's write of sequence `after`."""

    __slots__ = ("after", "arrived_s", "done", "failed", "frame", "opcode", "reply", "xid")

    def __init__(self, after: int, opcode: int, xid: int, frame: bytes, arrived_s: float, done: bool) -> None:
        self.after, self.opcode, self.xid, self.frame, self.arrived_s = after, opcode, xid, frame, arrived_s
        self.done = done  # False: a sync whose barrier is not met yet, or a count that goes on
        self.failed = False
        self.reply: bytes | None = None  # of a count
