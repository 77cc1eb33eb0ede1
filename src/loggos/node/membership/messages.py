"""The messages with which a node asks the leader to change or list the members, as MessagePack in MEMBERSHIP frames.

A request is repeated until it is answered, so the leader keeps no state about it.
"""

from __future__ import annotations

from typing import Final

import msgspec

from loggos.base.errors import PeerError
from loggos.node.registrations.state_machine import NodeInfo


class MemberStatus(msgspec.Struct, frozen=True):
    """A status report on one cluster member: its address, its role, and whether it is connected and caught up with the log."""

    node: int
    joined: int  # the log slot in which it joined; 0 for the nodes of the first start
    address: str  # "host:port", at which the other nodes reach it
    is_voter: bool
    wants_vote: bool
    is_connected: bool
    is_caught_up: bool | None  # only the leader knows

    @property
    def info(self) -> NodeInfo:
        """This member's id, address and role as the replicated log stores them, without its connection status."""
        return NodeInfo(self.node, self.joined, self.address, self.is_voter, self.wants_vote)


class Add(msgspec.Struct, frozen=True, tag=1):
    """A request to add a learner at `address`, under the id `node`, or under a free id if that is 0."""

    address: str
    wants_vote: bool
    node: int


class Replace(msgspec.Struct, frozen=True, tag=2):
    """A request to give the id and the role of the member that joined in log slot `joined` to the machine at `address`.

    With `accepts_loss`, the data of which that member has the last copy is given up.
    """

    node: int
    joined: int
    address: str
    accepts_loss: bool = False


class Remove(msgspec.Struct, frozen=True, tag=3):
    """A request to remove the member with the id `node` that joined in log slot `joined`."""

    node: int
    joined: int


Change = Add | Replace | Remove


class Request(msgspec.Struct, frozen=True, tag=4):
    """A node's request to the leader for a change of members, or only for their list. The reply repeats `number`."""

    number: int
    change: Change | None


class Reply(msgspec.Struct, frozen=True, tag=5):
    """The leader's reply to a request to change or list the members: a `refusal`, or else the members after the change."""

    number: int
    refusal: str = ""
    members_slot: int = 0  # the log slot of the latest change
    members: tuple[MemberStatus, ...] = ()
    may_pass: bool = False  # the refusal is due to the nodes' condition, which may be different in a moment


_decoder: Final = msgspec.msgpack.Decoder(Request | Reply)


def decode(body: bytes) -> Request | Reply:
    """Decode a request or a reply about members. Raises PeerError if it is malformed."""
    try:
        message: Request | Reply = _decoder.decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise PeerError(f"cannot decode a message about members: {error}") from None
    return message
