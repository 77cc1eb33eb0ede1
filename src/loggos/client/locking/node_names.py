"""How each ZooKeeper client library names its lock nodes, and whose nodes it waits for.

Locks from different libraries exclude each other only if they recognize each other's znode names. This client recognizes all the
naming schemes in this module. It cannot change what other clients do, so it rejects a queue that contains a contender that would
not wait for it. Contenders are ordered by their sequence numbers, which come from one counter per path.

This module does no I/O.

Sources: `recipe/lock.py` of kazoo 2.11, `recipes/locks` and `recipes/leader` of Curator 5.9, `lock.go` of go-zookeeper,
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
    """How one lock library names its znodes: a unique prefix, a fixed `marker` such as "__lock__", and the sequence number."""

    description: str  # for error messages
    marker: str
    waits_for: tuple[str, ...]  # the markers of the nodes that this implementation waits for
    shared: bool = False  # whether several can hold the lock at once
    names: str | None = None  # the `names=` of an exclusive lock that this implementation waits for
    pattern: str = ""  # a regular expression, where the marker alone is ambiguous
    is_lock_queue: bool = True  # False if the parent may legitimately contain other kinds of nodes

    def prefix(self, guid: uuid.UUID) -> str:
        """Return the unique start of a lock znode's name, by which the znode is found if the reply to its creation is lost."""
        return guid.hex if self.names == "kazoo" else f"_c_{guid}-"

    def excludes(self, other: NodeNaming) -> bool:
        """Return whether locks with this znode naming scheme and with `other` exclude each other. Only two read locks do not."""
        return not (self.shared and other.shared)

    def can_share_a_queue(self, other: NodeNaming) -> bool:
        """Return whether locks with this znode naming scheme can safely share a path with locks that use the scheme `other`.

        They can if the library behind `other` waits for znodes with this scheme's names, or if both are read locks.
        """
        return self.marker in other.waits_for or not self.excludes(other)


# kazoo's Lock does not wait for kazoo's ReadLock. Its WriteLock does, but has the same node name as Lock, so the two cannot be
# distinguished. Our readers' marker therefore ends in Lock's marker, which makes all of kazoo's locks wait for them.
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
_OTHERS: Final = (  # namings that only other clients create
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
    """Return the naming scheme and sequence number of a lock node, or None for any other name."""
    for pattern, naming in _KNOWN:
        match = pattern.search(name)
        if match is not None:
            return naming, int(match.group(1))
    return None


def is_ahead(other: int, mine: int) -> bool:
    """Return whether sequence number `other` precedes `mine`. Handles wraparound if they are less than 2**31 apart."""
    return other != mine and (mine - other) % _SEQUENCE_SPAN < _SEQUENCE_SPAN // 2


def predecessor(names: Iterable[str], mine: str) -> str | None:
    """Return the nearest earlier lock znode among `names` that the znode `mine` must wait for, or None if there is none."""
    found = parse_node_name(mine)
    assert found is not None, mine
    naming, own = found
    ahead = []
    for name in names:
        if (other := parse_node_name(name)) is None:
            continue
        other_naming, sequence = other
        if is_ahead(sequence, own) and naming.excludes(other_naming):
            ahead.append(((own - sequence) % _SEQUENCE_SPAN, name))
    return min(ahead)[1] if ahead else None


def has_waiter(names: Iterable[str], mine: str) -> bool:
    """Return whether one of the lock znodes among `names` must wait for the znode `mine`."""
    return any(predecessor([mine], name) is not None for name in names if parse_node_name(name) is not None)


def holders_among(names: Iterable[str]) -> list[str]:
    """Return the lock nodes among `names` that wait for no other, in queue order.

    These are the leading readers or one writer. While Curator downgrades a lock, a reader has the writer's sequence number.
    """
    holders: list[str] = []
    for name in in_order(names):
        if predecessor(holders[:1] + holders[-1:], name) is not None:
            break
        holders.append(name)
    return holders


def in_order(names: Iterable[str]) -> list[str]:
    """Return the lock nodes among `names` in queue order."""
    contenders = [(found[1], name) for name in names if (found := parse_node_name(name)) is not None]
    if not contenders:
        return []
    base = contenders[0][0] - _SEQUENCE_SPAN // 2  # sort by distance from a base, so that wraparound does not matter
    return [name for _, name in sorted(((number - base) % _SEQUENCE_SPAN, name) for number, name in contenders)]


@dataclass(frozen=True, slots=True)
class ForeignNode:
    """Describes a znode that an incompatible lock library has created under a lock's path.

    That library ignores this client's znodes, so both clients could hold the lock. For the error message, `origin` says which
    library it is, and `advice` says what to do.
    """

    name: str
    origin: str
    advice: str


@dataclass(frozen=True, slots=True)
class SuspectNode(ForeignNode):
    """A znode under a lock's path that may belong to an incompatible lock library, which its name alone cannot show.

    It does if a znode exists at the lock's path plus the suffix `proof`, such as the "-__lock__" sibling of kazoo's Semaphore.
    """

    proof: str
    ephemeral: bool  # whether that znode must also be ephemeral

    def is_proven_by(self, stat: Any) -> bool:
        """Return whether this unrecognized znode under a lock's path really belongs to an incompatible lock library.

        Such a library also creates a telltale znode, such as the "-__lock__" sibling of kazoo's Semaphore. `stat` is the Stat of
        that second znode, or None if it does not exist.
        """
        return stat is not None and (not self.ephemeral or is_session_owner(int(stat.ephemeralOwner)))


def is_session_owner(owner: int) -> bool:
    """Return whether `owner`, a znode's `ephemeralOwner`, is a session id, and not 0 or the mark of a container or TTL znode."""
    return owner not in (0, -1 << 63) and owner >> 56 != -1


def incompatible_nodes(names: Collection[str], ours: NodeNaming) -> list[ForeignNode]:
    """Return the znodes among `names` from known lock libraries that would ignore a znode named by the scheme `ours`."""
    found = [(name, other[0]) for name in names if (other := parse_node_name(name)) is not None]
    conflicts = [
        ForeignNode(
            name,
            f"of {naming.description}, which does not wait for this lock",
            _USE_ANOTHER_PATH if naming.names is None else f"use names={naming.names!r} or another path",
        )
        for name, naming in found
        if not ours.can_share_a_queue(naming)
    ]
    if "leases" in names and "locks" in names:
        conflicts.append(
            ForeignNode("leases", "of Curator's InterProcessSemaphoreV2, which keeps its leases elsewhere", _USE_ANOTHER_PATH)
        )
    return conflicts


def suspect_nodes(names: Iterable[str]) -> list[SuspectNode]:
    """Return the znodes among `names`, a lock's children, whose names suggest an incompatible lock library but do not prove it.

    The caller checks each with a request, so only one of each kind is returned: one sequential znode per unknown name prefix, and
    one znode whose name is a bare GUID, as kazoo's Semaphore creates.
    """
    numbered: dict[str, SuspectNode] = {}
    unnumbered: dict[str, SuspectNode] = {}
    for name in names:
        if _GUID.fullmatch(name):  # a lease of kazoo's Semaphore, or a counter's write marker
            semaphore = "of kazoo's Semaphore, which does not wait for this lock"
            unnumbered["guid"] = SuspectNode(name, semaphore, _USE_ANOTHER_PATH, "-__lock__", ephemeral=False)
        elif _NUMBERED.search(name) and parse_node_name(name) is None:
            unknown = "of an unknown lock implementation"
            numbered[_NUMBERED.sub("", name)] = SuspectNode(name, unknown, _USE_ANOTHER_PATH, f"/{name}", ephemeral=True)
    return [*unnumbered.values(), *numbered.values()]
