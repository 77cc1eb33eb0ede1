"""Asks a node's agent, which serves the fleet's API, for the use and the limits of all resources in the cluster.

A resource is, for example, a node's CPU or a service's memory. Commands of `loggos fleet` import this module, so it must import
nothing that slows their start.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from loggos.client.admin_api import AdminError
from loggos.fleet.history.endpoints import RESOURCES_CURRENT
from loggos.fleet.resources.records import Resources
from loggos.protocols.api.error_codes import ErrorCode

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient


def ask_resources(api: FleetClient) -> Resources | None:
    """Return the resources, or None if the agent's version of Loggos cannot report them. Raises AdminError for other failures."""
    try:
        return api.send(RESOURCES_CURRENT())
    except AdminError as error:
        if error.code is not ErrorCode.UNKNOWN_ENDPOINT:
            raise
        return None
