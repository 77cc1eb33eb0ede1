"""Checks the history of a key that is only written conditionally.

Every write has a unique value, and names the value that it replaces (None: the key must not exist). The history is linearizable
only if the writes that took effect form one chain, along which no client ever goes back.
"""

from collections import Counter
from typing import NamedTuple

UNKNOWN = (0, 500)


class Write(NamedTuple):
    began_s: float
    ended_s: float
    value: bytes
    parent: bytes | None
    status: int


class Read(NamedTuple):
    began_s: float
    ended_s: float
    value: bytes | None


def violations(history):
    """Yield the rule and a description of each violation. The history must end with a read that follows all writes."""
    writes = {each.value: each for each in history if isinstance(each, Write)}
    seen = [each for each in history if isinstance(each, Read) or each.status == 200]
    if torn := [each for each in seen if each.value is not None and each.value not in writes]:
        yield "whole", f"a read at {torn[0].ended_s:.2f} s returned bytes that no client wrote"
        return
    applied = [writes[value] for value in dict.fromkeys(each.value for each in seen) if value is not None]
    if max(Counter(each.parent for each in applied).values(), default=0) > 1:
        yield "one winner", "two writes replaced the same version"
    for write in writes.values():
        if write in applied and write.status not in (200, *UNKNOWN):
            yield "rejected", f"the write at {write.began_s:.2f} s got {write.status}, and took effect"
        if write.status == 412 and not any(each.parent == write.parent and each.began_s < write.ended_s for each in applied):
            yield "condition", f"the write at {write.began_s:.2f} s got 412, although its condition held"
    depth = {None: 0}
    for write in sorted(applied):
        depth[write.value] = depth[write.parent] + 1
    for later in seen:
        if any(each.ended_s < later.began_s and depth[each.value] > depth[later.value] for each in seen):
            yield "stale", f"the request at {later.began_s:.2f} s missed an earlier write"
