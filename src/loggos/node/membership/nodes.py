"""Lists the nodes of the cluster: from the replicated log once its members have changed, and from the configuration before."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from loggos.base.ids import Incarnation, NodeId, Slot
from loggos.consensus.types import Membership, Voter
from loggos.node.config import NodeConfig
from loggos.node.registrations.state_machine import MembersStateMachine, NodeInfo


class MembershipDetails(msgspec.Struct, frozen=True):
    """The list of a cluster's nodes with their addresses and roles. The consensus engine stores it in the log as opaque bytes."""

    nodes: tuple[NodeInfo, ...]  # ordered by id
    unpaired: int = 0  # a voter that was promoted as the first of two, while the second has not been; otherwise 0

    @property
    def voters(self) -> list[NodeId]:
        """The ids of the voters, ascending."""
        return [NodeId(info.node) for info in self.nodes if info.is_voter]

    @property
    def learners(self) -> list[NodeId]:
        """The ids of the nodes that do not vote, ascending."""
        return [NodeId(info.node) for info in self.nodes if not info.is_voter]

    def get(self, node: int) -> NodeInfo | None:
        """Return the member with this id, or None."""
        return next((info for info in self.nodes if info.node == node), None)

    def encode(self) -> bytes:
        """Return the list of members, with their addresses and roles, as MessagePack."""
        return msgspec.msgpack.encode(self)


def decode_details(membership: Membership) -> MembershipDetails:
    """Decode the list of nodes, with their addresses and roles, that `membership` carries as opaque bytes.

    Only a membership that has changed since the cluster's first start has such a list.
    """
    return msgspec.msgpack.decode(membership.details, type=MembershipDetails)


def first_membership(nodes: Iterable[NodeInfo], incarnation: Incarnation, slot: Slot) -> Membership:
    """Return the membership for a snapshot at `slot` that starts a cluster. All voters have the directory id `incarnation`."""
    details = MembershipDetails(tuple(nodes))
    voters = {node: Voter(incarnation, Slot(slot + 1)) for node in details.voters}
    return Membership(voters, dict.fromkeys(details.learners, Incarnation(0)), slot, details.encode())


def configured_nodes(config: NodeConfig) -> list[NodeInfo]:
    """Return the nodes in the configuration's [voters] and [learners], ordered by id, or this node alone if it has neither."""
    if config.address:
        return [NodeInfo(config.id, 0, config.address, is_voter=True, wants_vote=True)]
    addresses = {**config.voters, **config.learners}
    return [
        NodeInfo(int(name), 0, addresses[name], is_voter=name in config.voters, wants_vote=name in config.voters)
        for name in sorted(addresses, key=int)
    ]


def current_nodes(config: NodeConfig, members: MembersStateMachine) -> list[NodeInfo]:
    """Return the cluster's nodes as of the log entry that was last applied to `members`, ordered by id."""
    return sorted(members.nodes, key=lambda info: info.node) or configured_nodes(config)
