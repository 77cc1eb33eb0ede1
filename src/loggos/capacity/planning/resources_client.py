"""Asks an agent for the use and the limits of all resources, such as a node's CPU or a workload's memory.

Commands of `loggos fleet` import this module, so it must stay light.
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
    """Return the resources, or None if the agent is of an earlier release. Raises what `FleetClient.send` raises."""
    try:
        return api.send(RESOURCES_CURRENT())
    except AdminError as error:
        if error.code is not ErrorCode.UNKNOWN_ENDPOINT:
            raise
        return None
