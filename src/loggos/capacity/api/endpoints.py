"""The endpoints of `loggos plan`, and the one with which a dry run checks whether a release fits."""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec

from loggos.capacity.impact.inputs import Member
from loggos.capacity.impact.results import ReleaseFit
from loggos.fleet.placement.tables import Tables
from loggos.fleet.specs.bounds import APPLY_SPECS_MAX
from loggos.fleet.specs.workloads import QueueSpec, WorkloadSpec
from loggos.fleet.state.measurements import Measurement
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import FleetRight

HISTORY_DAYS: Final = 400  # the hourly history's length; an older forecast could be compared with nothing
PEAKS_MAX: Final = 12  # of one resource in one forecast

Resource = Literal["cpu", "memory", "disk"]


class Proposal(Arguments, frozen=True):
    """The arguments of "plan.release". `changed` names the workloads that would get fresh tasks."""

    specs: Annotated[tuple[WorkloadSpec, ...], msgspec.Meta(max_length=APPLY_SPECS_MAX)]
    queues: tuple[QueueSpec, ...] = ()
    changed: frozenset[str] = frozenset()


class Peak(msgspec.Struct, frozen=True, array_like=True):
    """The highest use that is expected within the first `days` of a forecast, with its interval."""

    days: Annotated[int, msgspec.Meta(ge=1, le=2 * HISTORY_DAYS)]
    value: float
    low: float
    high: float


Peaks = dict[Resource, Annotated[tuple[Peak, ...], msgspec.Meta(max_length=PEAKS_MAX)]]


class KeptForecast(msgspec.Struct, frozen=True):
    """The forecast of a plan that was made at `made_s`. Its first day is the UTC day of that time."""

    made_s: int
    peaks: Peaks


class Keep(Arguments, frozen=True):
    """The arguments of "plan.keep"."""

    peaks: Peaks


class PlanInputs(msgspec.Struct, frozen=True):
    """The result of "plan.inputs". The tables may be outdated unless `is_current`."""

    now_s: int
    tables: Tables
    forecasts: list[KeptForecast]
    is_current: bool = True
    specs: list[WorkloadSpec] = []  # of the workloads that are neither stopped nor temporary
    measurements: list[Measurement] = []  # the latest of each service
    members: tuple[Member, ...] = ()  # none from an older agent


PLAN_RELEASE: Final = Endpoint("plan.release", FleetRight.DEPLOY, Proposal, ReleaseFit, level=6)
PLAN_INPUTS: Final = Endpoint("plan.inputs", FleetRight.VIEW, Arguments, PlanInputs, level=5)
# The reply is False if an earlier forecast of the same day is kept instead.
PLAN_KEEP: Final = Endpoint("plan.keep", FleetRight.SUBMIT, Keep, bool, level=5)
