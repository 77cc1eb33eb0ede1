"""The WebHDFS operations on delegation tokens, and the check of a token. security/delegation_tokens.py has the format.

A token is valid for its whole lifetime from the start, and no node stores it. So renewing it changes nothing, and it cannot be
cancelled alone. A client that has not signed in gets the responses of Hadoop without security.
"""

from __future__ import annotations

import logging
from typing import Final

from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import HttpResponse
from loggos.files.limits import NAME_BYTES_MAX
from loggos.files.sessions import Session
from loggos.files.webhdfs.call import Operations, WebHdfsCall, invalid_parameter, json
from loggos.security.access import AccessControl
from loggos.security.delegation_tokens import KEY_PURPOSE, LIFETIME_S, LIFETIME_S_MAX, DelegationToken, parse_token
from loggos.security.grants import Principal

logger = logging.getLogger(__name__)

_GET_ANOTHER: Final = "get another with GETDELEGATIONTOKEN or `loggos client-config`"


def verify(access: AccessControl, token: DelegationToken, host: str, now_ms: int) -> Principal | None:
    """Return the current rights of the token's user at the address `host`, or None if the token is not valid."""
    user = access.users.users.get(token.user)
    if access.secrets is None or user is None or now_ms >= token.expires_ms:
        return None
    credential = token.find_credential(access.secrets.keys(KEY_PURPOSE), user.credentials)
    return access.users.principal(user.name, credential.id, host) if credential else None


def invalid_token(token: DelegationToken | None, now_ms: int) -> FilesError:
    """Return the error for a token that is malformed (None) or that `verify` rejects. It quotes nothing of the token."""
    if token is None:
        reason = "cannot be decoded"
    elif now_ms >= token.expires_ms:
        reason = "has expired"
    else:
        reason = "is from another cluster, or its user's secret or the cluster's CA was replaced"
    return FilesError(ErrorKind.INVALID_TOKEN, f"The delegation token {reason}: {_GET_ANOTHER}")


def _signed_in(call: WebHdfsCall) -> Session:
    if call.session is None or call.session.caller is None:
        raise FilesError(ErrorKind.UNSUPPORTED, "Delegation tokens are not supported: there is no authentication")
    return call.session


async def issue(call: WebHdfsCall) -> HttpResponse:
    """GETDELEGATIONTOKEN: return a token for the caller. `lifetime`, in seconds, is an extension."""
    if call.session is None or call.session.caller is None:
        await call.require_inode()
        return json({"Token": None})
    access = call.files.context.access
    principal = call.session.principal
    user = access.users.users.get(principal.name)
    credential = next((each for each in user.credentials if each.id == principal.credential), None) if user else None
    if call.text("delegation") or credential is None or access.secrets is None:  # Otherwise a token could prolong itself.
        raise FilesError(ErrorKind.ACCESS_DENIED, "A delegation token is issued only for a user's secret: sign in by HTTP Basic")
    renewer = call.text("renewer")
    if len(renewer.encode()) > NAME_BYTES_MAX:
        raise invalid_parameter("renewer", f"A name has at most {NAME_BYTES_MAX} bytes.")
    lifetime_s = call.number("lifetime", LIFETIME_S, 1, LIFETIME_S_MAX)
    now_ms = call.files.env.clock.wall_ms()
    token = DelegationToken(principal.name, renewer, now_ms, now_ms + 1000 * lifetime_s, call.request.headers["host"])
    logger.info("audit token issued", {"user": principal.name, "lifetime_s": lifetime_s, "client": call.by.address})
    return json({"Token": {"urlString": token.signed(access.secrets.keys(KEY_PURPOSE)[0], credential).to_url_string()}})


async def renew(call: WebHdfsCall) -> HttpResponse:
    """RENEWDELEGATIONTOKEN: return the token's unchanged time of expiry, as Hadoop does at a token's maximum lifetime."""
    host = _signed_in(call).client.host
    token = parse_token(call.required("token"))
    await call.files.read_barrier()
    now_ms = call.files.env.clock.wall_ms()
    if token is None or verify(call.files.context.access, token, host, now_ms) is None:
        raise invalid_token(token, now_ms)
    return json({"long": token.expires_ms})


async def cancel(call: WebHdfsCall) -> HttpResponse:
    """CANCELDELEGATIONTOKEN: fail, because a success would claim that the token has stopped working."""
    _signed_in(call)
    advice = "`loggos user rotate` ends all tokens of a user"
    raise FilesError(ErrorKind.UNSUPPORTED, f"A single delegation token cannot be cancelled: {advice}")


OPERATIONS: Operations = {
    ("GET", "GETDELEGATIONTOKEN"): issue,
    ("PUT", "RENEWDELEGATIONTOKEN"): renew,
    ("PUT", "CANCELDELEGATIONTOKEN"): cancel,
}
