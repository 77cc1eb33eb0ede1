"""Signs in the console's clients, checks their rights, and runs the calls of the admin API.

Pages are open until security is enforced. The admin API always needs a user, unless the configuration has
`security.anonymous_admin`, because it can read and destroy data that ACLs and file permissions protect.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from loggos.app.build import Node
from loggos.app.proposals import OutcomeUnknownError
from loggos.base.errors import ConfigError, NotReadyError, OverloadedError
from loggos.base.state_machine import CommandRejectedError
from loggos.console.api.calls import ApiError, Call, Right
from loggos.node.http_server import (
    API_PATH,
    HttpError,
    HttpRequest,
    HttpResponse,
    Page,
    decode_arguments,
    error_response,
    require_json_post,
    result_response,
)
from loggos.security.access import SignInError
from loggos.security.basic_auth import parse_basic
from loggos.security.grants import CLUSTER_NAME, Operation, Principal, ResourceType

CATCH_UP_TIMEOUT_S: Final = 5.0  # with the delay of a failed sign-in, this still fits into the connection's deadline
_OPEN_COMMANDS: Final = ("ruok", "isro", "is_read_only", "srvr", "server_stats")
_OPEN_PAGES: Final = {"/health", "/live", *(f"/commands/{name}" for name in _OPEN_COMMANDS)}
_MONITOR_PAGES: Final = {"/", "/metrics", "/status", "/commands/mntr", "/commands/monitor"}
# These change nothing and return no stored data. Any other call could serve an administrator who was removed meanwhile.
_LEADERLESS_CALLS: Final = {"security/status", "backup/node"}


def page_right(path: str) -> Right:
    """Return the access level that the console page at `path` requires.

    Pages other than the known public and monitoring ones may show paths or sessions, so they require an administrator.
    """
    if path in _OPEN_PAGES or path.startswith("/health/"):
        return Right.ANYONE
    return Right.MONITOR if path in _MONITOR_PAGES or path.startswith("/why/") else Right.ADMIN


class Gateway:
    """Authenticates and authorizes the requests to a node's web console, and dispatches the calls of the admin API."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._access = node.access
        self.spawner = node.env.spawner

    def intercepts(self, request: HttpRequest) -> bool:
        """Return whether an HTTP request must be authorized: it calls the admin API, or asks for a page that needs a user."""
        if request.path.startswith(API_PATH):
            return True
        return self._access.is_enforced and page_right(request.path) is not Right.ANYONE

    async def respond(self, request: HttpRequest, page: Page, admitted: Callable[[], None]) -> HttpResponse:
        """Authorize an HTTP request, and return the result of its admin API call, the page that `page` renders, or an error.

        For an API call, `admitted` is called once the client is authorized, to turn off the connection's timeout.
        """
        try:
            if not request.path.startswith(API_PATH):
                await self._admit(request, page_right(request.path))
                if request.keeps_alive:
                    admitted()
                return page(request)
            return await self._call(request, admitted)
        except (ApiError, HttpError) as error:
            return error_response(error, error.status)
        except SignInError as error:
            return error_response(error, 401)
        except (CommandRejectedError, ConfigError) as error:
            return error_response(error, 409)
        except OutcomeUnknownError as error:
            return error_response(error, 504)
        except (NotReadyError, OverloadedError) as error:
            return error_response(error, 503)

    async def _call(self, request: HttpRequest, admitted: Callable[[], None]) -> HttpResponse:
        from loggos.console.api.routes import ROUTES  # imported late, to keep the node's start fast

        name = request.path.removeprefix(API_PATH)
        route = ROUTES.get(name)
        if route is None:
            raise ApiError(f"this node has no route {name[:80]!r}: use the same Loggos version for the command and the node", 404)
        require_json_post(request)
        if self._access.is_enabled and not request.client.is_encrypted and self._node.config.security.secrets:
            raise ApiError("the admin API of a secured node requires TLS: use https://", 403)
        if self._node.member.replica is None and route.right is not Right.ANYONE:
            raise NotReadyError("this node is still starting: try again, or use another node")
        if route.right is Right.ADMIN and self._access.is_enabled and (self._node.is_serving or name not in _LEADERLESS_CALLS):
            await self._require_current_users()
        principal = await self._admit(request, route.right)
        if route.right is not Right.ANYONE:
            admitted()
        arguments = decode_arguments(request, route.arguments)
        return result_response(await route.handler(Call(self._node, principal, request.client, admitted), arguments))

    async def _require_current_users(self) -> None:
        """Wait until this node has applied the latest changes of users. Raises NotReadyError if it cannot.

        A node that lags behind can still forward commands to the leader, and must not do that for a removed administrator.
        """
        if not self._node.is_serving:
            raise NotReadyError("the cluster has no leader: start a majority of its nodes")
        with suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_TIMEOUT_S):
                if await self._access.catch_up():
                    return
        raise NotReadyError("this node has not caught up with the leader: try again, or use another node")

    async def _admit(self, request: HttpRequest, right: Right) -> Principal:
        """Return the client's identity. Raises SignInError or ApiError if it lacks the right."""
        access = self._access
        if right is Right.ANYONE:
            return access.anonymous
        if not access.is_enabled:
            if self._node.config.security.anonymous_admin:
                return access.anonymous
            raise ApiError("the admin API is off: secure the cluster, or set security.anonymous_admin = true on its nodes", 403)
        credentials = parse_basic(request.authorization)
        if credentials is None:
            raise SignInError("this cluster requires a user: name a profile with --profile or LOGGOS_PROFILE, or use Basic auth")
        known = access.verify(*credentials, request.client) if request.is_known else None  # one audit line for each connection
        principal = known or await access.sign_in(*credentials, request.client)
        may_monitor = principal.allows(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME)
        if not (principal.is_admin or right is Right.USER or (right is Right.MONITOR and may_monitor)):
            access.record_denial(principal, request.method, request.path, request.client)
            raise ApiError(f"user {principal.name} may not use {request.path}: it needs {right.value}", 403)
        return principal
