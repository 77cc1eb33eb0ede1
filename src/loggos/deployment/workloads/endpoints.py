"""The endpoints that list what a removal would delete, and that destroy an application."""

from __future__ import annotations

from types import NoneType
from typing import Final

from loggos.fleet.api.endpoints.applications import OfApplication
from loggos.fleet.removal.views import Inventory
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import FleetRight


class Removal(Arguments, frozen=True):
    """Names a workload, or with "APP." an application. `is_destroyed` stands for `fleet destroy`, and else for `--remove`."""

    name: str
    is_destroyed: bool = False


class Destroy(OfApplication, frozen=True):
    """Destroys an application. A dry run only checks the call."""

    is_dry_run: bool = False


APP_INVENTORY: Final = Endpoint("app.inventory", FleetRight.VIEW, Removal, Inventory, level=7)
APP_DESTROY: Final = Endpoint("app.destroy", FleetRight.REMOVE, Destroy, NoneType, level=7)
