"""Formats what the commands of `loggos fleet` print about an operator's choices and about maintenance mode.

`loggos fleet apply` deploys an application from its *fleet file*. A *choice* is a stop, or a count of replicas, that an operator
has set with a command instead of in that file. A later `apply` either keeps the choice or overrides it. This module also builds
the arguments by which `apply` says which counts to keep.

In *maintenance mode*, the reverse proxy on each node answers an application's visitors with a maintenance page and status 503.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, TypedDict

from msgspec.structs import replace

from loggos.base.plurals import counted
from loggos.cli.fleet import text
from loggos.fleet.specs.workloads import WorkloadSpec

if TYPE_CHECKING:
    from loggos.fleet.api.views import ApplicationView, Applied, ChoiceView, MaintenanceView, Status
    from loggos.fleet.fleet_file.reader import FleetFile
    from loggos.fleet.state.choices import Pages


class ReleaseSettings(TypedDict, total=False):
    """Optional arguments of the API call `fleet.apply`."""

    keeps: list[str]  # the workloads that keep an operator's count of replicas, because the file sets none
    pages: Pages  # the application's own maintenance and error pages


def release_settings(file: FleetFile) -> ReleaseSettings:
    """Return the arguments of `fleet.apply` that are kept out of the workloads' specifications, so that they restart nothing.

    Raises InputError.
    """
    from loggos.fleet.choices.rules import is_lasting
    from loggos.fleet.fleet_file.pages import read_pages
    from loggos.fleet.state.applications import is_released

    # These are the application's services and schedules, without its databases.
    lasting = [spec.name for spec in file.specs if is_released(spec) and is_lasting(spec)]
    keeps = [name for name in lasting if "replicas" not in file.sections[name]]
    pages = read_pages(file)
    settings = ReleaseSettings()
    if file.application:
        settings["keeps"] = keeps
    if pages:
        settings["pages"] = pages
    return settings


def with_kept_counts(specs: Sequence[WorkloadSpec], applied: Sequence[Applied]) -> list[WorkloadSpec]:
    """Return the specifications with the operator's counts that `apply` would keep. `applied` is the result of its dry run."""
    counts = {workload.name: choice.replicas for workload in applied for choice in workload.kept if not choice.is_stop}
    return [replace(spec, count=counts.get(spec.name, spec.count)) for spec in specs]


def with_database_replicas(specs: Sequence[WorkloadSpec], applied: Sequence[Applied]) -> list[WorkloadSpec]:
    """Return the specifications with the databases' numbers of replicas, which the cluster chooses if the file sets none."""
    counts = {workload.name: workload.replicas for workload in applied if workload.replicas}
    return [replace(spec, count=counts.get(spec.name, spec.count)) for spec in specs]


def _by(user: str, wall_ms: int) -> str:
    when = f"at {text.moment(wall_ms)}"
    return f"by {user} {when}" if user else when


def _described(choice: ChoiceView) -> str:
    what = "stopped" if choice.is_stop else f"scaled to {counted(choice.replicas, 'replica')}"
    return f"{what} {_by(choice.user, choice.wall_ms)}"


def applied_lines(applied: Applied, *, is_dry_run: bool) -> Iterator[str]:
    """Yield a line for each choice that `apply` keeps against the file, or overrides, and for a new database's standbys."""
    name = applied.name
    if applied.action == "created" and applied.replicas > 1:
        yield f"{name}: {'would have' if is_dry_run else 'has'} {applied.replicas} replicas"
    for choice in applied.kept:
        advice = f"`loggos fleet start {name}` starts it" if choice.is_stop else "`replicas` in the file would override that"
        state = "stopped" if choice.is_stop else f"at {counted(choice.replicas, 'replica')}"
        what = f"{'would stay' if is_dry_run else 'stays'} {state}, as chosen {_by(choice.user, choice.wall_ms)}"
        yield text.wrapped(f"{name}: {what}; {advice}", "", "  ")
    for choice in applied.overridden:
        what = "starts it" if choice.is_stop else "sets the count from the file"
        verb = "would override" if is_dry_run else "overrides"
        yield text.wrapped(f"{name}: it was {_described(choice)}; this {verb} that, since apply {what}", "", "  ")


def chosen_lines(statuses: Sequence[Status]) -> Iterator[str]:
    """Yield a line for each choice that is in effect."""
    for status in statuses:
        for choice in status.choices:
            advice = f": `loggos fleet start {status.name}` starts it" if choice.is_stop else ""
            yield text.wrapped(f"{status.name} was {_described(choice)}{advice}.", "- ")


def state_of(application: ApplicationView) -> str:
    """Return an application's state, with its maintenance mode. "ready" alone would suggest that visitors are served."""
    if application.maintenance is None:
        return application.state
    mode = "maintenance (unconfirmed)" if application.maintenance.unconfirmed else "maintenance"
    return mode if application.state == "ready" else f"{application.state}, {mode}"


def maintenance_lines(name: str, view: MaintenanceView | None) -> Iterator[str]:
    """Yield whether maintenance mode is on, and what the proxies were seen to do.

    `view.confirmed` has the nodes whose proxy answered a test request as the mode requires. `view.unconfirmed` has a warning
    about each other proxy.
    """
    if view is None:
        return
    state = f"was turned on {_by(view.user, view.wall_ms)}" if view.is_on else "is off"
    sentences = [f"Maintenance mode of {name} {state}."]
    if view.confirmed:
        noun = "nodes" if len(view.confirmed) > 1 else "node"
        effect = "get status 503" if view.is_on else "are passed on"
        sentences.append(f"Visitors {effect} through {noun} {', '.join(map(str, view.confirmed))}.")
    elif not view.unconfirmed:
        sentences.append("No proxy is running.")
    if view.is_on:
        sentences.append(f"`loggos fleet maintenance {name} off` ends it.")
    yield text.wrapped(" ".join(sentences), "- ")
    yield from (text.wrapped(warning, "! ") for warning in view.unconfirmed)
