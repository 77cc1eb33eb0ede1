"""What a route of the admin API is made of.

A call is `POST /api/v1/NAME` with a JSON object and Basic authentication. It returns JSON, or `{"error": MESSAGE}` with a status
from 400 on.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from enum import Enum
from typing import Any, NamedTuple

import msgspec

from loggos.app.build import Node
from loggos.base.errors import ClientError
from loggos.security.access import Client
from loggos.security.grants import Principal


class Right(Enum):
    """An enum of the access levels that an admin API call or a console page can require, once authentication is enforced."""

    ANYONE = "anyone"
    USER = "any user"
    MONITOR = "a user who may describe the cluster"
    ADMIN = "a user with the role admin"


class ApiError(ClientError):
    """Raised if an admin API call cannot be carried out. `status` is the HTTP status of the error response."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


class Arguments(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The base class of a call's JSON object. Used as it is, it stands for a call without arguments."""


class Call(NamedTuple):
    """The context of one admin API call: the node that serves it, and the caller's identity and address.

    A route that needs no user calls `lift_deadline` to turn off the connection's timeout, once it has verified the caller.
    """

    node: Node
    principal: Principal
    client: Client
    lift_deadline: Callable[[], None] = lambda: None

    def audit(self, action: str, **details: object) -> None:
        """Log a change that the call has made. `details` must hold no secret."""
        self.node.access.record_administration(self.principal, action, self.client, **details)


class Route(NamedTuple):
    """One operation of the admin API: the right that it needs, the type of its arguments, and its handler.

    `handler(call, arguments)` returns a value for JSON, or `bytes` for a binary response.
    """

    right: Right
    arguments: type[Arguments]
    handler: Callable[[Call, Any], Awaitable[Any]]
