"""What a route of an agent's API is made of. Calls have the form of the admin API's: `POST /api/v1/NAME` with a JSON object."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from enum import Enum
from typing import Annotated, Any, Final, NamedTuple

import msgspec

from loggos.node.http_server import HttpError
from loggos.security.access import Client
from loggos.security.grants import Principal

WAIT_MS_MAX: Final = 20_000  # of a long poll, so that a client can tell an agent that hangs from one that waits
WaitMs = Annotated[int, msgspec.Meta(ge=0, le=WAIT_MS_MAX)]


class FleetRight(Enum):
    """What a route needs. On a cluster without users, LOGS and SUBMIT need the node's token (safety rule F11)."""

    USER = "any user"  # to find a service's replicas
    VIEW = "a user who may describe the fleet"
    LOGS = "a user who may read the fleet's logs"
    SUBMIT = "a user who may submit to the fleet"


class FleetApiError(HttpError):
    """A call cannot be carried out. `status` is the HTTP status of the error response."""


class Arguments(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The base class of a call's JSON object. Used as it is, it stands for a call without arguments."""


class Call(NamedTuple):
    """The identity and the address of a caller."""

    principal: Principal
    client: Client
    is_current: bool = True  # False if the agent could not confirm that its tables are up to date, as without a quorum


class Route(NamedTuple):
    """One operation: the right that it needs, the type of its arguments, and its handler, which returns a value for JSON."""

    right: FleetRight
    arguments: type[Arguments]
    handler: Callable[[Call, Any], Awaitable[Any]]


Routes = dict[str, Route]  # by name; each component of an agent that serves calls has an attribute `routes`
