"""Integer types that must not be mixed up, and ballot arithmetic.

A ballot is one integer, `round << NODE_BITS | node`. Ballots therefore compare as integers, and no two nodes share one (Paxos
Made Simple, section 2.4). Ballot 0 means "none" and is lower than every real ballot.
"""

from __future__ import annotations

from typing import NamedTuple, NewType

NodeId = NewType("NodeId", int)  # 1..255, set in the configuration
Incarnation = NewType("Incarnation", int)  # changes when a node loses its data; 1 for the initial voters
Ballot = NewType("Ballot", int)
Slot = NewType("Slot", int)  # a position in the log, from 1; each slot holds one batch
Index = NewType("Index", int)  # counts operations over all state machines, from 1; clients see it as the zxid
Zxid = Index
SessionId = NewType("SessionId", int)  # 1..2**63-1

NODE_BITS = 8
NODE_ID_MAX = (1 << NODE_BITS) - 1
NO_BALLOT = Ballot(0)
NO_NODE = NodeId(0)


def make_ballot(round_number: int, node: NodeId) -> Ballot:
    """Return the Paxos ballot number made of a round number, which starts at 1, and the proposing node's id."""
    assert 0 < node <= NODE_ID_MAX and round_number > 0, (round_number, node)
    return Ballot(round_number << NODE_BITS | node)


def ballot_node(ballot: Ballot) -> NodeId:
    """Return the node that owns a ballot, or 0 for NO_BALLOT."""
    return NodeId(ballot & NODE_ID_MAX)


def ballot_round(ballot: Ballot) -> int:
    """Return the round number that is encoded in a Paxos ballot, or 0 for NO_BALLOT."""
    return ballot >> NODE_BITS


class Stamps(NamedTuple):
    """The times and the feature level that the leader records in every batch of the log, so that all nodes apply it alike.

    - `wall_ms` is the leader's wall-clock time, for display only.
    - `cluster_ms` is the cluster time: a monotonic clock that continues across leaders. Every deadline uses it (safety rule 14).
    - `level` is the feature level: the version of the rules by which the batch is applied (safety rule 15).
    """

    wall_ms: int
    cluster_ms: int
    level: int
