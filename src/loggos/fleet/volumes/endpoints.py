"""The endpoints `volume.*`. api.py serves the first two, and deployment/workloads/volume_copies.py the others."""

from __future__ import annotations

from types import NoneType
from typing import Final

from loggos.fleet.volumes.views import VolumeListing
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import FleetRight


class ListVolumes(Arguments, frozen=True):
    """Asks for the volumes of an application, or of SERVICE[/REPLICA[/VOLUME]], and of one node. Both default to all."""

    target: str = ""
    node: int = 0


class RemoveVolumes(Arguments, frozen=True):
    """Names volumes by id, so that a repeated call cannot delete their successors. A dry run only checks the call."""

    ids: tuple[int, ...]
    starts_empty: bool = False
    is_dry_run: bool = False


class OfService(Arguments, frozen=True):
    """Names a service."""

    name: str


class RestoreVolumes(Arguments, frozen=True):
    """Names volumes by id, so that a repeated call cannot replace their successors. A dry run only checks the call."""

    ids: tuple[int, ...]
    is_dry_run: bool = False


VOLUME_LIST: Final = Endpoint("volume.list", FleetRight.VIEW, ListVolumes, VolumeListing, level=6)
VOLUME_REMOVE: Final = Endpoint("volume.remove", FleetRight.SUBMIT, RemoveVolumes, NoneType, level=6)
# A backup calls this first, to have the volumes of a service copied into Loggos files.
VOLUME_COPY: Final = Endpoint("volume.copy", FleetRight.SUBMIT, OfService, NoneType, level=6)
# The call replaces volumes by those copies. The reply has the time of each copy, in ms on the wall clock, by the volume's label.
VOLUME_RESTORE: Final = Endpoint("volume.restore", FleetRight.SUBMIT, RestoreVolumes, dict[str, int], level=6)
