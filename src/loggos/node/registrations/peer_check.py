"""Checks that the other end of a replication or block transfer connection is a member of this node's cluster.

A cluster's name is not enough: many clusters have the default name, and a restored or recovered one keeps the name, the node ids
and often the addresses of its predecessor. Node ids are reused too. So a handshake carries the cluster's random id, and the log
slot in which its sender joined. Older releases send neither, and are accepted until all nodes are upgraded. This module does no
I/O.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from loggos.base.errors import PeerError
from loggos.node.registrations.state_machine import MembersStateMachine

LEVEL: Final = 5  # the feature level of the first release whose handshakes carry a cluster id


@dataclass(frozen=True, slots=True)
class PeerCheck:
    """Decides which peers a broker or block store accepts.

    `level` returns the cluster's feature level. `cluster_id` and `joined` are what this node sends in its own handshakes.
    """

    members: MembersStateMachine
    level: Callable[[], int]
    cluster_id: int
    joined: int

    def is_upgraded(self, node: int, kind: str) -> bool:
        """Return whether the process of this kind on `node` is known to read a handshake that carries a cluster id."""
        registration = self.members.registrations.get((node, kind))
        return self.level() >= LEVEL or (registration is not None and max(registration.levels, default=0) >= LEVEL)

    def check(self, node: int, cluster_id: int, joined: int) -> None:
        """Raise PeerError unless the sender of a handshake is a member. `cluster_id` is 0 if the handshake has none."""
        if not cluster_id:
            if self.level() >= LEVEL:
                raise PeerError("the peer runs an older release than all nodes of this cluster: stop it, or change its ports")
            return
        if cluster_id != self.cluster_id:
            raise PeerError(f"the peer is node {node} of another cluster with the same name: stop it, or change its ports")
        member = self.members.nodes.get(node)
        # The table is empty until the members first change. A node that has only just joined retries.
        if len(self.members.nodes) and (member is None or member.joined != joined):
            raise PeerError(f"the peer is not the current node {node}: stop it if it was removed or replaced")
