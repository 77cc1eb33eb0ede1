"""The call with which a member gets through a node's firewall (local/firewall/members.py). It needs neither quorum nor log."""

from __future__ import annotations

import hmac
from typing import Annotated, Final

import msgspec
from msgspec.structs import replace

from loggos.admin.api.calls import AdminCall
from loggos.admin.api.joining import Word, secrets_of
from loggos.base.errors import NotReadyError
from loggos.base.ids import NODE_ID_MAX
from loggos.node.api import ApiError, Route
from loggos.protocols.api.endpoint import Arguments
from loggos.protocols.api.rights import Right
from loggos.storage.identity import NO_CLUSTER_ID

ANNOUNCE: Final = "members/announce"
KEY_PURPOSE: Final = "member announcements"


class Announcement(Arguments, frozen=True):
    """A secret that derives from the CA's key, and the sender's identity as in its `MemberRecord`."""

    secret: Word
    node: Annotated[int, msgspec.Meta(gt=0, le=NODE_ID_MAX)]
    joined: int
    cluster_id: int
    recovered_from: int

    def __repr__(self) -> str:
        return f"Announcement({self.node})"


async def announce(call: AdminCall, request: Announcement) -> dict[str, str]:
    """Admit the address from which a member calls. The status 410 notifies a removed node, which the peer port cannot."""
    member = call.node.member
    if not any(
        hmac.compare_digest(key.hex().encode(), request.secret.encode()) for key in secrets_of(call.node).keys(KEY_PURPOSE)
    ):
        await call.node.access.delay_failure(call.client, "the secret of an announcement is wrong")
        raise ApiError("only a node of this cluster may announce itself: add machines with `loggos join`", 401)
    if (record := member.roster.record) is None:
        raise NotReadyError("this node has no list of members yet: try again")
    if not {record.cluster_id, record.recovered_from} & {request.cluster_id, request.recovered_from} - {NO_CLUSTER_ID}:
        raise ApiError("this node belongs to another cluster with the same CA: check the address", 409)
    if not member.roster.add_source(replace(member.mesh.hello, node=request.node, joined=request.joined), call.client.host):
        is_proven = request.cluster_id == record.cluster_id and member.roster.is_stored_by_majority()  # safety rule 40
        raise ApiError(f"node {request.node} was removed or replaced: stop it, or let it join again", 410 if is_proven else 409)
    return {"admitted": call.client.host}


ROUTES: Final = {ANNOUNCE: Route(Right.ANYONE, Announcement, announce)}
