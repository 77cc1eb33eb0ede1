"""Asks an agent for the state of all resources. Commands of `loggos fleet` import this, so it must stay light."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING

import msgspec

from loggos.client.admin_api import AdminError
from loggos.fleet.resources.records import ROUTE, Resources

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient


def ask_resources(api: FleetClient) -> Resources | None:
    """Return the resources, or None if the agent is of an earlier release. Raises what `FleetClient.call` raises."""
    try:
        return msgspec.convert(api.call(ROUTE), Resources, str_keys=True)
    except AdminError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return None
