"""Who stands in the queue of a lock: how each client names its nodes there, and whose nodes it waits for.

Rules: two makes of lock exclude each other on one path only if each waits for the other's nodes. We wait for every make below;
what another client does cannot be changed from here, so a queue with a contender that would not wait for us is refused. The order
is that of the sequence numbers, which all contenders of one path draw from the same counter.
Pure. Must not know: connections.
Source: `recipe/lock.py` of kazoo 2.11, `recipes/locks` and `recipes/leader` of Curator 5.9, `lock.go` of go-zookeeper,
`recipes/lock` of ZooKeeper 3.8, `recipes/` of aiozk 0.32.
"""

from __future__ import annotations

import re
import uuid
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any, Final

_SEQUENCE: Final = r"(-?\d{10})$"
_NUMBERED: Final = re.compile(_SEQUENCE)
_GUID: Final = re.compile(r"[0-9a-f]{32}|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_USE_ANOTHER_PATH: Final = "give this lock a path of its own"
_SEQUENCE_SPAN: Final = 1 << 32  # the server's counter is a signed 32-bit integer that wraps


@dataclass(frozen=True, slots=True)
class NodeNaming:
    """The names of one make of contender: a beginning of its own, the mark, the sequence number."""

    description: str  # as a person would say it
    marker: str
    waits_for: tuple[str, ...]  # marks of the nodes that its own client waits for
    shared: bool = False  # several of these hold at once
    names: str | None = None  # the `names=` of an exclusive lock that it waits for
    pattern: str = ""  # where the mark alone would not tell it apart
    is_lock_queue: bool = True  # all contenders in its folder wait for each other; False: others lie there by right

    def prefix(self, guid: uuid.UUID) -> str:
        """The beginning of one contender's name, by which it is found again after a lost reply."""
        return guid.hex if self.names == "kazoo" else f"_c_{guid}-"

    def excludes(self, other: NodeNaming) -> bool:
        """May the two never hold at the same time?"""
        return not (self.shared and other.shared)

    def can_share_a_queue(self, other: NodeNaming) -> bool:
        """Does the other's client wait for ours wherever it has to?"""
        return self.marker in other.waits_for or not self.excludes(other)


# kazoo's Lock does not wait for its ReadLock, and has the name of its WriteLock, which does: nobody can tell who comes. The name
# of our readers ends like that of a Lock, so that all of kazoo's locks wait for it.
READ: Final = NodeNaming(
    "a read lock of this client", "__read__lock__", ("__lock__", "__read__lock__"), shared=True, names="kazoo"
)
KAZOO: Final = NodeNaming("kazoo's Lock or WriteLock", "__lock__", ("__lock__", "__rlock__", "__read__lock__"), names="kazoo")
KAZOO_READ: Final = NodeNaming("kazoo's ReadLock", "__rlock__", ("__lock__", "__read__lock__"), shared=True, names="kazoo")
CURATOR: Final = NodeNaming("Curator's InterProcessMutex or LeaderSelector", "lock-", ("lock-",), names="curator")
CURATOR_WRITE: Final = NodeNaming(
    "the write lock of Curator's InterProcessReadWriteLock", "__WRIT__", ("__WRIT__", "__READ__"), names="curator-write"
)
CURATOR_READ: Final = NodeNaming(
    "the read lock of Curator's InterProcessReadWriteLock", "__READ__", ("__WRIT__",), shared=True, names="curator-write"
)
CURATOR_LATCH: Final = NodeNaming("Curator's LeaderLatch", "latch-", ("latch-",), names="curator-latch")
_ALL_MARKERS: Final = ("__lock__", "__rlock__", "__read__lock__", "lock-", "__WRIT__", "__READ__", "latch-")
_OTHERS: Final = (  # what only other clients make
    NodeNaming(
        "Go's Lock",
        "",
        ("__lock__", "__rlock__", "__read__lock__", "lock-", "latch-"),
        names="kazoo",
        pattern="^_c_[0-9a-f]{32}-lock-",
    ),
    NodeNaming("the WriteLock of ZooKeeper's recipes", "", ("lock-", "latch-"), names="curator", pattern="^x-.+-"),
    NodeNaming("aiozk's Lock", "", _ALL_MARKERS, names="kazoo", pattern="^(?:lock|write)-[0-9a-f]{32}-"),
    NodeNaming("the reader lock of aiozk's SharedLock", "", (), shared=True, pattern="^read-[0-9a-f]{32}-"),
)

EXCLUSIVE_NAMINGS: Final = {"kazoo": KAZOO, "curator": CURATOR, "curator-write": CURATOR_WRITE, "curator-latch": CURATOR_LATCH}
READ_NAMINGS: Final = {"kazoo": READ, "curator-write": CURATOR_READ}
WRITE_NAMINGS: Final = {names: EXCLUSIVE_NAMINGS[names] for names in READ_NAMINGS}
_KNOWN: Final = tuple(
    (re.compile((naming.pattern or re.escape(naming.marker)) + _SEQUENCE), naming)
    for naming in (READ, KAZOO, KAZOO_READ, *_OTHERS, CURATOR, CURATOR_WRITE, CURATOR_READ, CURATOR_LATCH)
)


def parse_node_name(name: str) -> tuple[NodeNaming, int] | None:
    """Which make of contender a node is, and its sequence number; None for any other node."""
    for pattern, naming in _KNOWN:
        match = pattern.search(name)
        if match is not None:
            return naming, int(match.group(1))
    return None


def is_ahead(other: int, mine: int) -> bool:
    """Was sequence number `other` given before `mine`? Right across the wrap, for fewer than 2**31 contenders in between."""
    return other != mine and (mine - other) % _SEQUENCE_SPAN < _SEQUENCE_SPAN // 2


def predecessor(names: Iterable[str], mine: str) -> str | None:
    """The nearest contender ahead of `mine` that it has to wait for; None when it may hold."""
    found = parse_node_name(mine)
    assert found is not None, mine
    naming, own = found
    ahead = [
        ((own - other[1]) % _SEQUENCE_SPAN, name)
        for name in names
        if (other := parse_node_name(name)) is not None and is_ahead(other[1], own) and naming.excludes(other[0])
    ]
    return min(ahead)[1] if ahead else None


def in_order(names: Iterable[str]) -> list[str]:
    """The contenders among `names`, first in line first."""
    contenders = [(found[1], name) for name in names if (found := parse_node_name(name)) is not None]
    if not contenders:
        return []
    base = contenders[0][0] - _SEQUENCE_SPAN // 2  # numbers are compared by their distance, so that the wrap does not matter
    return [name for _, name in sorted(((number - base) % _SEQUENCE_SPAN, name) for number, name in contenders)]


@dataclass(frozen=True, slots=True)
class ForeignNode:
    """A node in a queue whose client does not wait for ours: both could hold."""

    name: str
    origin: str
    advice: str


@dataclass(frozen=True, slots=True)
class SuspectNode(ForeignNode):
    """It is an Intruder if a node is found at the queue's path with `proof` behind it."""

    proof: str
    ephemeral: bool  # and if that node belongs to a session

    def is_proven_by(self, stat: Any) -> bool:
        """`stat`: of the node at `proof`, None where there is none."""
        return stat is not None and (not self.ephemeral or is_session_owner(int(stat.ephemeralOwner)))


def is_session_owner(owner: int) -> bool:
    """Is this the ephemeralOwner of an ephemeral node? Containers and nodes with a time to live have one, too."""
    return owner not in (0, -1 << 63) and owner >> 56 != -1


def incompatible_nodes(names: Collection[str], ours: NodeNaming) -> list[ForeignNode]:
    """Those who are known not to wait for one of ours."""
    found = [(name, other[0]) for name in names if (other := parse_node_name(name)) is not None]
    conflicts = [
        ForeignNode(
            name,
            f"of {naming.description}, which does not wait for this lock",
            _USE_ANOTHER_PATH if naming.names is None else f"give this lock names={naming.names!r}, or another path",
        )
        for name, naming in found
        if not ours.can_share_a_queue(naming)
    ]
    if "leases" in names and "locks" in names:
        conflicts.append(
            ForeignNode("leases", "of Curator's InterProcessSemaphoreV2, whose places are elsewhere", _USE_ANOTHER_PATH)
        )
    return conflicts


def suspect_nodes(names: Iterable[str]) -> list[SuspectNode]:
    """Those who may not wait for one of ours: numbered nodes of no known make, one for each beginning, and a bare GUID."""
    numbered: dict[str, SuspectNode] = {}
    unnumbered: dict[str, SuspectNode] = {}
    for name in names:
        if _GUID.fullmatch(name):  # or a ticket of a Counter
            semaphore = "of kazoo's Semaphore, which counts places and knows no queue"
            unnumbered["guid"] = SuspectNode(name, semaphore, _USE_ANOTHER_PATH, "-__lock__", ephemeral=False)
        elif _NUMBERED.search(name) and parse_node_name(name) is None:
            unknown = "of a client that is not known here"
            numbered[_NUMBERED.sub("", name)] = SuspectNode(name, unknown, _USE_ANOTHER_PATH, f"/{name}", ephemeral=True)
    return [*unnumbered.values(), *numbered.values()]
