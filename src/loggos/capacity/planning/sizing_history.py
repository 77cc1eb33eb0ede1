"""Reads what the advice on one workload is made from. Every route needs only the right to view that workload."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from loggos.capacity.api.forecasts import DAY_S
from loggos.capacity.measure.estimate_api import RECENT_SAMPLES
from loggos.capacity.planning.sizing import ByMetric, Setting
from loggos.client.admin_api import AdminError
from loggos.fleet.api.views import ChangeView, Details, NodeDetails, RevisionDetails
from loggos.fleet.history.endpoints import History
from loggos.fleet.history.series import SIZING_METRICS
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.fleet.state.table_rows import FleetNode

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

WEEK_S: Final = 7 * DAY_S  # as long as steps of 5 minutes are kept
_METRICS: Final = (*SIZING_METRICS, "restarts")
_RELEASED_METRICS: Final = ("replica_cpu", "replica_memory", "throttled", "oom_kills", "restarts")
_PROGRAM: Final = ("command", "code", "build", "image", "requirements", "variable", "settings", "PostgreSQL")  # of `differences`
_MOVED: Final = re.compile("reverted from|returns to|gives it")  # the changes that can bring back an earlier revision


class SizingHistory(NamedTuple):
    """The arguments of `sizing_of` after the specification."""

    series: ByMetric
    step_s: int
    missing: list[int]
    setting: Setting


def read_history(api: FleetClient, spec: WorkloadSpec, *, with_nodes: bool = False) -> SizingHistory:
    """Read a workload's last week, in single samples if they cover all of its history. Raises what `FleetClient.call` raises."""
    week = _query(api, spec.name, WEEK_S)
    recent_s = RECENT_SAMPLES * week.sample_s
    recent = _query(api, spec.name, recent_s) if week.series else week
    whole = recent if all(one.points[0].time_s >= week.end_s - recent_s for one in week.series) else week
    try:
        revisions = msgspec.convert(api.call("fleet.revisions", name=spec.name), list[RevisionDetails])
        since_s = code_since_s(revisions, msgspec.convert(api.call("fleet.show", name=spec.name), Details).changes)
        numbers = (*week.nodes, *week.missing) if with_nodes else ()
        nodes = [FleetNode(node, 0, msgspec.convert(api.call("fleet.node", node=node), NodeDetails).offer) for node in numbers]
    except AdminError as error:
        if error.status != 404:
            raise
        return SizingHistory({}, week.step_s, [], Setting())  # the workload or a node has just been removed
    return SizingHistory(_by_metric(whole), whole.step_s, list(whole.missing), Setting(since_s, nodes, _by_metric(recent)))


def code_since_s(revisions: Sequence[RevisionDetails], changes: Sequence[ChangeView]) -> int:
    """Return since when a workload has run the same program. A change of its resources or replicas does not count."""
    added_ms = {revision.wall_ms for revision in revisions}
    times_ms = [change.wall_ms for change in changes if _MOVED.search(change.what) and change.wall_ms not in added_ms]
    for revision in revisions:
        if not revision.compared_with or any(each.setting.startswith(_PROGRAM) for each in revision.differences):
            times_ms.append(revision.wall_ms)
    return max(times_ms, default=0) // 1000


def _query(api: FleetClient, name: str, since_s: int) -> History:
    try:
        found = api.call("history.query", scope="service", names=[name], metrics=_METRICS, since_s=since_s)
    except AdminError as error:
        if error.status != 400:  # an agent of an earlier release knows no peak
            raise
        found = api.call("history.query", scope="service", names=[name], metrics=_RELEASED_METRICS, since_s=since_s)
    return msgspec.convert(found, History, str_keys=True)


def _by_metric(history: History) -> ByMetric:
    return {one.metric: one.points for one in history.series}
