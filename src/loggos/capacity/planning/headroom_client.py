"""Asks an agent for a service's headroom. Every command of `loggos fleet` imports this, so it must stay light."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.client.admin_api import AdminError
from loggos.fleet.state.headroom import ROUTE, Headroom

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

RETRY_S: Final = 10.0  # long enough to find another agent


def ask_headroom(api: FleetClient, name: str) -> Headroom | None:
    """Return a service's headroom, or None if the agent lacks the route or the service. Raises what `FleetClient.call` raises."""
    try:
        return msgspec.convert(api.call(ROUTE, retry_s=RETRY_S, name=name), Headroom)
    except AdminError as error:
        if error.status not in (HTTPStatus.NOT_FOUND, HTTPStatus.BAD_REQUEST):  # the latter: an update has removed its routes
            raise
        return None
