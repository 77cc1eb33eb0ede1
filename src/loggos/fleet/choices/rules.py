"""Decides which of an operator's choices are in effect, and which outlast a deployment. Nothing here changes the tables.

The *fleet file* declares an application's workloads, and `loggos fleet apply` deploys it as a *release*. A `Choice` is an
operator's departure from that file, made by a command: a count of replicas, or the stop of one workload. Its key in
`tables.choices` is (workload, is_stop). The argument `keeps` names the workloads whose choices a release leaves in place.

A choice that was made while the cluster ran an older version of Loggos has no row. `_earlier_count` and `_earlier_stop` infer it
from the workload's history of changes.

The module also has the helpers for *maintenance mode*, in which the reverse proxies serve a fixed page instead of the
application.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.fleet.managed.registry import is_database
from loggos.fleet.rules.releases import allowed_replicas, declared_replicas, intended_release
from loggos.fleet.specs.workloads import Kind, WorkloadSpec
from loggos.fleet.state.applications import is_release_command
from loggos.fleet.state.choices import Choice, Pages
from loggos.protocols.routes import split_route

if TYPE_CHECKING:
    from loggos.fleet.state.table_rows import Change, Workload
    from loggos.fleet.state.tables import FleetTables

AUTOSCALER: Final = "autoscaler"  # the user that a workload's history names for automatic scaling


def is_lasting(spec: WorkloadSpec) -> bool:
    """Return whether a workload has something to do until it is stopped: it is a service or a schedule."""
    return spec.kind is Kind.SERVICE or bool(spec.cron)


def can_have(spec: WorkloadSpec, replicas: int) -> bool:
    """Return whether an operator may scale a workload with this specification to `replicas`."""
    is_scalable = spec.kind is Kind.SERVICE and spec.autoscale is None and not spec.is_on_every_node
    return is_scalable and allowed_replicas(spec, replicas) == replicas


def choices_of(tables: FleetTables, workload: Workload) -> list[Choice]:
    """Return a workload's count and stop that an operator chose, as far as they are in effect."""
    spec = tables.spec_of(workload)
    if not spec.application or not is_lasting(spec) or workload.is_removed:
        return []
    choices = []
    count = tables.choices.get((workload.name, False)) or _earlier_count(tables, workload)
    # `is_overridden` means that an unfinished release has replaced the count. The row is kept in case that release is reverted.
    if count and not count.is_overridden and count.replicas == workload.replicas and can_have(spec, count.replicas):
        choices.append(count)
    if workload.is_stopped:
        stop = tables.choices.get((workload.name, True)) or _earlier_stop(tables, workload)
        if stop:
            choices.append(stop)
    return choices


def outlasts(choice: Choice, spec: WorkloadSpec, keeps: Collection[str]) -> bool:
    """Return whether a choice stays when `spec` is applied.

    Only a schedule stays stopped. A stopped service is started, so that the release can test it.
    """
    if spec.name not in keeps:
        return False
    return bool(spec.cron) if choice.is_stop else can_have(spec, choice.replicas)


def kept_choices(tables: FleetTables, spec: WorkloadSpec, keeps: Collection[str]) -> list[Choice]:
    """Return the choices that would stay if `spec` was applied."""
    workload = tables.workloads.get(spec.name)
    return [choice for choice in choices_of(tables, workload) if outlasts(choice, spec, keeps)] if workload else []


def is_as_applied(tables: FleetTables, spec: WorkloadSpec, keeps: Collection[str]) -> bool:
    """Return whether applying `spec` would change nothing, given that the workload already has that specification."""
    workload = tables.workloads.get(spec.name)
    kept = kept_choices(tables, spec, keeps)
    keeps_stop = any(choice.is_stop for choice in kept)
    keeps_count = any(not choice.is_stop for choice in kept)
    if workload is None or workload.failed or (workload.is_stopped and not keeps_stop):
        return False
    return spec.autoscale is not None or workload.replicas == declared_replicas(spec) or keeps_count


def what_to_start(tables: FleetTables, workload: Workload) -> str:
    """Return the argument with which `loggos fleet start` starts a stopped workload: its own name, or its application's.

    The result is "" if only `loggos fleet apply` can start it.
    """
    spec = tables.spec_of(workload)
    application = tables.applications.get(spec.application)
    if application is None or workload.is_removed or spec.is_temporary or is_release_command(spec):
        return ""
    # A stopped application is started as a whole, from its last good release. But a database that was stopped by name is started
    # by name.
    is_database_with_choice = is_database(spec) and bool(choices_of(tables, workload))
    if application.is_stopped and not is_database_with_choice:
        return application.name if application.good else ""
    release = intended_release(tables, replace(application, pending=0))
    is_in_release = release is not None and spec.name in dict(release.members)
    return spec.name if is_database(spec) or is_in_release else ""


def has_http_route(spec: WorkloadSpec) -> bool:
    """Return whether a service has a route other than a TCP port."""
    return any(not split_route(route).port for route in spec.routes)


def is_in_maintenance(tables: FleetTables, spec: WorkloadSpec) -> bool:
    """Return whether maintenance mode keeps visitors from a service."""
    application = tables.applications.get(spec.application)
    return application is not None and application.maintenance is not None and has_http_route(spec)


def page_digest(text: str) -> str:
    """Return the key of a page's row, or "" for no page."""
    return hashlib.sha256(text.encode()).hexdigest() if text else ""


def page_digests(texts: Pages | None) -> Pages | None:
    """Return what a release stores about these pages."""
    return Pages(page_digest(texts.maintenance), page_digest(texts.error)) if texts else None


def _last_change(tables: FleetTables, name: str, start: str) -> Change | None:
    """Return the latest entry in a workload's history whose text begins with `start`, or None."""
    return next((change for change in reversed(tables.changes_of(name)) if change.what.startswith(start)), None)


def _earlier_count(tables: FleetTables, workload: Workload) -> Choice | None:
    """Return the count that the workload's history shows an operator to have chosen, if there is one."""
    is_declared = workload.replicas == declared_replicas(tables.spec_of(workload))
    change = None if is_declared else _last_change(tables, workload.name, "scaled from ")
    if change is None or change.user == AUTOSCALER or not change.what.endswith(f" to {workload.replicas}"):
        return None
    return Choice(workload.name, False, change.user, change.wall_ms, workload.replicas)


def _earlier_stop(tables: FleetTables, workload: Workload) -> Choice | None:
    """Return the stop of this one workload that its history shows, if there is one.

    The stop of a whole application left the same entry, but at one time for all of its workloads that were running. So the
    entry counts only if another workload was stopped later.
    """
    change = _last_change(tables, workload.name, "stopped")
    application = tables.applications.get(tables.spec_of(workload).application)
    if change is None or change.what != "stopped" or application is None:
        return None
    if application.is_stopped or application.resumed_by:
        members = (member for member in tables.workloads_of(application.name) if not is_database(tables.spec_of(member)))
        stops = filter(None, (_last_change(tables, member.name, "stopped") for member in members))
        if not any(stop.what == "stopped" and stop.wall_ms > change.wall_ms for stop in stops):
            return None
    return Choice(workload.name, True, change.user, change.wall_ms)
