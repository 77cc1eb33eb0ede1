"""The old and new values of a dry run, and where the history contradicts the new ones."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from loggos.base.plurals import counted
from loggos.capacity.impact.inputs import ClusterState
from loggos.capacity.planning.headroom import read_headroom
from loggos.capacity.planning.headroom_client import RETRY_S
from loggos.capacity.planning.sizing import PERCENTILE, Sizing
from loggos.capacity.planning.usage import read_sizing
from loggos.client.admin_api import AdminError
from loggos.fleet.api.settings import differences
from loggos.fleet.api.views import Applied, Details, Difference
from loggos.fleet.specs.workloads import Kind, WorkloadSpec
from loggos.fleet.state.headroom import Headroom, rate

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient


class WorkloadChange(msgspec.Struct, frozen=True):
    """How a workload would change. Each of the `warnings` is a clause."""

    workload: str
    differences: list[Difference]
    warnings: list[str]
    peak_mib: int | None = None  # of one replica, if its memory is lowered


def read_changes(api: FleetClient, specs: Sequence[WorkloadSpec], applied: Sequence[Applied]) -> list[WorkloadChange]:
    """Return the changes to those existing workloads that the user may view."""
    by_name = {spec.name: spec for spec in specs}
    changes = []
    for each in applied:
        if each.action in ("created", "unchanged") or each.name not in by_name:
            continue
        with suppress(AdminError):
            details = msgspec.convert(api.call("fleet.show", retry_s=RETRY_S, name=each.name), Details)
            old = replace(details.spec, count=details.status.wanted) if details.spec.kind is Kind.SERVICE else details.spec
            # The agent fills in the versions of secrets, so the file's differ from the stored ones in any case.
            new = replace(old, **{field: getattr(by_name[each.name], field) for field in {"count", *each.changed} - {"secrets"}})
            changes.append(WorkloadChange(each.name, list(differences(old, new)), []))
            headroom = read_headroom(api, each.name) if old.routes and new.routes else None
            sizing = read_sizing(api, old)
            peak_mib = sizing.peak_memory_mib if new.resources.memory_mib < old.resources.memory_mib else None
            changes[-1] = replace(changes[-1], warnings=list(contradictions(old, new, sizing, headroom)), peak_mib=peak_mib)
    return changes


def with_peaks(state: ClusterState, changes: Sequence[WorkloadChange]) -> ClusterState:
    """Return the state with the peaks of the workloads whose memory is lowered."""
    return replace(state, peaks_mib={each.workload: each.peak_mib for each in changes if each.peak_mib})


def contradictions(old: WorkloadSpec, new: WorkloadSpec, sizing: Sizing, headroom: Headroom | None) -> Iterator[str]:
    """Yield a clause for each value of `new` that what was seen of `old` speaks against. `old.count` replicas run."""
    resources = new.resources
    if sizing.peak_memory_mib and resources.memory_mib < sizing.peak_memory_mib:
        peak = f"its peak of {sizing.peak_memory_mib:,} MiB"
        yield f"memory = {resources.memory_mib}MiB is below {peak}, so it would be killed: keep more than the peak"
    most = new.autoscale.replicas_max if new.autoscale else old.count if new.is_on_every_node else new.count
    if sizing.percentile_cpu_milli and resources.cpu_limit_milli:
        used_milli = sizing.percentile_cpu_milli * (old.count / most if new.routes and most else 1)
        if resources.cpu_limit_milli < used_milli:
            used = f"the {used_milli / 1000:.2f} cores that a replica would use (p{PERCENTILE})"
            yield f"cpu_limit = {resources.cpu_limit_milli / 1000:g} is below {used}, so it would be throttled: raise the limit"
    if headroom is not None and headroom.load_per_s and (needed := headroom.replicas_for(headroom.load_per_s) or 0) > most:
        if headroom.is_lower_bound and most >= old.count:
            return
        need = f"{'may need' if headroom.is_lower_bound else 'needs'} {counted(needed, 'replica')} ({headroom.basis})"
        yield f"its load of {rate(headroom.load_per_s)} {need}, and it would have {most}: keep more replicas"
