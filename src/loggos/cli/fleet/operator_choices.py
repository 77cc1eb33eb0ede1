"""What the commands say about an operator's choices and about maintenance mode, and what `apply` sends about them."""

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
    """Arguments of `fleet.apply`. Only an application has `keeps`, and only one with pages of its own has `pages`."""

    keeps: list[str]
    pages: Pages


def release_settings(file: FleetFile) -> ReleaseSettings:
    """Return the arguments of `fleet.apply` that no specification has, so that they restart nothing. Raises InputError."""
    from loggos.fleet.choices.rules import is_lasting
    from loggos.fleet.fleet_file.pages import read_pages
    from loggos.fleet.state.applications import is_released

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
    """Return the specifications with the counts that they would have once they are applied."""
    counts = {each.name: choice.replicas for each in applied for choice in each.kept if not choice.is_stop}
    return [replace(spec, count=counts.get(spec.name, spec.count)) for spec in specs]


def _by(user: str, wall_ms: int) -> str:
    return f"{f'by {user} ' * bool(user)}at {text.moment(wall_ms)}"


def _described(choice: ChoiceView) -> str:
    what = "stopped" if choice.is_stop else f"scaled to {counted(choice.replicas, 'replica')}"
    return f"{what} {_by(choice.user, choice.wall_ms)}"


def applied_lines(applied: Applied, *, is_dry_run: bool) -> Iterator[str]:
    """Yield a line for each choice that `apply` keeps against the file, or overrides."""
    name = applied.name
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
            advice = f": `loggos fleet start {status.name}` starts it" * choice.is_stop
            yield text.wrapped(f"{status.name} was {_described(choice)}{advice}.", "- ")


def state_of(application: ApplicationView) -> str:
    """Return an application's state for people. Ready replicas alone would suggest that visitors are served."""
    if application.maintenance is None:
        return application.state
    mode = "maintenance (unconfirmed)" if application.maintenance.unconfirmed else "maintenance"
    return mode if application.state == "ready" else f"{application.state}, {mode}"


def maintenance_lines(name: str, view: MaintenanceView | None) -> Iterator[str]:
    """Yield whether maintenance mode is on, and what the proxies were seen to do."""
    if view is None:
        return
    what = f"Maintenance mode of {name} " + (f"was turned on {_by(view.user, view.wall_ms)}." if view.is_on else "is off.")
    if view.confirmed:
        nodes = f"node{'s' * (len(view.confirmed) > 1)} {', '.join(map(str, view.confirmed))}"
        what += f" Visitors {'get status 503' if view.is_on else 'are passed on'} through {nodes}."
    elif not view.unconfirmed:
        what += " No proxy is running."
    yield text.wrapped(what + f" `loggos fleet maintenance {name} off` ends it." * view.is_on, "- ")
    yield from (text.wrapped(each, "! ") for each in view.unconfirmed)
