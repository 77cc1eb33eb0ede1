"""How a ZooKeeper client learns the other nodes. /zookeeper/config cannot list them (docs/decisions/coordination.md)."""

from __future__ import annotations

import hashlib
from typing import Final

import msgspec

NODES: Final = b"/zookeeper/config/nodes"  # a virtual znode, whose data is a NodeList as JSON
CLUSTER_ID_WORD: Final = b"clid"  # a four-letter word, to which every node responds with `NodeList.cluster_id`


def public_cluster_id(cluster_id: int) -> str:
    """Return a cluster's id for clients. It is a hash, because it is public and the nodes check the id among themselves."""
    return hashlib.sha256(b"%d" % cluster_id).hexdigest()[:32]


class NodeList(msgspec.Struct, frozen=True):
    """One node's ZooKeeper `port`, and the ZooKeeper addresses of the `others`, with "" for one that it does not know yet."""

    cluster_id: str
    port: int
    others: list[str]
