"""The endpoints of `loggos plan measure`, and the one that returns a service's headroom."""

from __future__ import annotations

from types import NoneType
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from loggos.fleet.state.headroom import Headroom
from loggos.fleet.state.measurements import Measurement
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import FleetRight

DURATION_S: Final = 150  # of a measurement, by default
PATHS_MAX: Final = 20  # for which a measurement generates requests


class OfMeasurement(Arguments, frozen=True):
    """Names a measurement by its service, and by a random `id` that the client has chosen. `lines` are those that it has seen."""

    name: str
    id: Annotated[str, Meta(pattern=r"^[0-9a-f]{8}\Z")]
    lines: Annotated[int, Meta(ge=0)] = 0


class Measure(OfMeasurement, frozen=True):
    """Starts a measurement."""

    paths: Annotated[tuple[Annotated[str, Meta(pattern=r"^/[!-~]{0,499}\Z")], ...], Meta(max_length=PATHS_MAX)] = ()
    duration_s: Annotated[float, Meta(ge=30, le=3_600)] = DURATION_S


class Progress(msgspec.Struct, frozen=True):
    """Further lines of a measurement's progress. One that has ended has a `result` or a `failure`."""

    lines: list[str]
    result: Measurement | None = None
    notes: list[str] = []
    failure: str = ""


class OfService(Arguments, frozen=True):
    """Names one service."""

    name: str


MEASURE_START: Final = Endpoint("measure.start", FleetRight.SUBMIT, Measure, NoneType, level=7)
MEASURE_FOLLOW: Final = Endpoint("measure.follow", FleetRight.SUBMIT, OfMeasurement, Progress, level=7)
MEASURE_STOP: Final = Endpoint("measure.stop", FleetRight.SUBMIT, OfMeasurement, NoneType, level=7)
SERVICE_HEADROOM: Final = Endpoint("service.headroom", FleetRight.VIEW, OfService, Headroom, level=7)
