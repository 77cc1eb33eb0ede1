"""The queue entry for a read or sync that must be answered after the earlier writes of the same ZooKeeper session."""

from __future__ import annotations


class QueuedRead:
    """A queued request, such as a read, whose reply must wait until the session's write number `after` has been applied."""

    __slots__ = ("after", "arrived_s", "done", "failed", "frame", "opcode", "reply", "xid")

    def __init__(self, after: int, opcode: int, xid: int, frame: bytes, arrived_s: float, done: bool) -> None:
        self.after = after
        self.opcode = opcode
        self.xid = xid
        self.frame = frame
        self.arrived_s = arrived_s
        self.done = done  # False while a sync waits for its barrier or a subtree count is running
        self.failed = False
        self.reply: bytes | None = None  # the result of a subtree count
