"""The call with which a member gets through a node's firewall (local/firewall/members.py). It needs neither quorum nor log."""

from __future__ import annotations

import hmac
from typing import Final

from msgspec.structs import replace

from loggos.admin.api.calls import AdminCall
from loggos.admin.api.joining import secrets_of
from loggos.base.errors import NotReadyError
from loggos.node.api import ApiError, route_table, serve
from loggos.node.membership.endpoints import (
    KEY_PURPOSE,
    MEMBERS_ANNOUNCE,
    AdmittedHost,
    Announcement,
)
from loggos.storage.identity import NO_CLUSTER_ID


async def announce(call: AdminCall, request: Announcement) -> AdmittedHost:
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


ROUTES: Final = route_table(
    serve(MEMBERS_ANNOUNCE, announce),
)
