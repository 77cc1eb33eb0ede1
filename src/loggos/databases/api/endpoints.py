"""The endpoints of `loggos db`."""

from __future__ import annotations

from types import NoneType
from typing import Final

from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import FleetRight


class Switchover(Arguments, frozen=True):
    """Names the replica that the caller has seen as the primary, so that a repeated call does not switch back."""

    name: str
    primary: int


DB_SWITCHOVER: Final = Endpoint("db.switchover", FleetRight.SUBMIT, Switchover, NoneType, level=6)
