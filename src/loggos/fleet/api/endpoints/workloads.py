"""The endpoints that submit, change, check and show workloads."""

from __future__ import annotations

from types import NoneType
from typing import Annotated, Final, TypedDict

import msgspec

from loggos.fleet.api.views import Applied, Details, Finding, Listing, NodeDetails, RevisionDetails, Submission
from loggos.fleet.specs.workloads import QueueSpec, WorkloadSpec
from loggos.fleet.state.applications import (
    Environment,
    GitCommit,
    Project,
)
from loggos.fleet.state.choices import Pages
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.long_polls import WaitMs
from loggos.protocols.api.rights import FleetRight


class Named(Arguments, frozen=True):
    """Names one workload."""

    name: str


class OfNode(Arguments, frozen=True):
    """Names one node."""

    node: int


class Submit(Arguments, frozen=True):
    """Creates or updates workloads and queues. Repeating it changes nothing. A dry run only checks them."""

    specs: tuple[WorkloadSpec, ...] = ()
    queues: tuple[QueueSpec, ...] = ()
    is_dry_run: bool = False
    project: Project | None = None  # without one, no owner is checked or changed
    may_replace: bool = False  # the workloads of another project
    commit: GitCommit | None = None
    environment: Environment | None = None
    promoted: tuple[str, int] | None = None  # the application and the release whose artifacts the specifications have
    keeps: tuple[str, ...] | None = None  # as in AppRelease
    pages: Pages | None = None


class ListWorkloads(Arguments, frozen=True):
    """Asks for the workloads with these `names`, or for all, once their version differs from `after` or `wait_ms` have passed."""

    names: tuple[str, ...] = ()
    after: int = 0
    wait_ms: WaitMs = 0


class SetReplicas(Named, frozen=True):
    """Sets a service's number of replicas."""

    replicas: Annotated[int, msgspec.Meta(ge=0)]


class RevertTo(Named, frozen=True):
    """Names a workload and one of its revisions, or 0 for the last one before the current that has not failed."""

    revision: int = 0


class StopWorkload(Named, frozen=True):
    """Stops a workload. With `is_removed`, its history is dropped too."""

    is_removed: bool = False


class RestartTarget(Arguments, frozen=True):
    """Names a service or an application."""

    target: str


class Check(Arguments, frozen=True):
    """Names workloads. Those that the caller may not view, or that are no running services of a user, get no findings."""

    names: tuple[str, ...]


class Scaled(TypedDict):
    """A service's number of replicas before and after a call, and whether the autoscaler will change it again."""

    before: int
    replicas: int
    autoscales: bool


class StartedRun(TypedDict):
    """The id of a batch task's new run."""

    run: int


FLEET_LIST: Final = Endpoint("fleet.list", FleetRight.VIEW, ListWorkloads, Listing, level=5)
FLEET_SHOW: Final = Endpoint("fleet.show", FleetRight.VIEW, Named, Details, level=5)
FLEET_REVISIONS: Final = Endpoint("fleet.revisions", FleetRight.VIEW, Named, list[RevisionDetails], level=5)
FLEET_NODE: Final = Endpoint("fleet.node", FleetRight.VIEW, OfNode, NodeDetails, level=5)
FLEET_APPLY: Final = Endpoint("fleet.apply", FleetRight.DEPLOY, Submit, Submission, level=5)
FLEET_SCALE: Final = Endpoint("fleet.scale", FleetRight.SUBMIT, SetReplicas, Scaled, level=5)
FLEET_REVERT: Final = Endpoint("fleet.revert", FleetRight.DEPLOY, RevertTo, Applied, level=5)
FLEET_STOP: Final = Endpoint("fleet.stop", FleetRight.REMOVE, StopWorkload, NoneType, level=5)
FLEET_START: Final = Endpoint("fleet.start", FleetRight.DEPLOY, Named, StartedRun, level=5)
FLEET_RESUME: Final = Endpoint("fleet.resume", FleetRight.SUBMIT, Named, Applied, level=7)
# The reply has the ids of the replicas that will be replaced, by service.
FLEET_RESTART: Final = Endpoint("fleet.restart", FleetRight.DEPLOY, RestartTarget, dict[str, list[int]], level=6)
# The reply has the findings by workload, and leaves out the workloads that have none.
FLEET_CHECK: Final = Endpoint("fleet.check", FleetRight.VIEW, Check, dict[str, list[Finding]], level=8)
