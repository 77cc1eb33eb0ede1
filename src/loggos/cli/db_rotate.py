"""`loggos db rotate`: begins a rotation of a database's credentials, and prints its progress.

The cluster carries out the rotation in the three steps of _STEPS, and this command only polls its state. A database's rotations
are numbered, and that number is called the *round*.
"""

from __future__ import annotations

import time
from typing import Annotated, Final

from typer import Argument, Option

from loggos.cli.connection import fleet_client
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.fleet import text
from loggos.cli.fleet.output import OUTAGE_S
from loggos.cli.fleet.rollout import ChangeOptions, DiscardOption
from loggos.client.fleet.api import FleetClient
from loggos.databases.api.endpoints import DB_ROTATE, DB_ROTATION
from loggos.fleet.managed.views import RotationView

POLL_S: Final = 0.3
NAMED_MAX: Final = 5  # A line of progress names at most this many of the things that a step waits for.
PATIENCE_S: Final = 3.0  # Once a step has taken this long, its line also says what it waits for.
_STEPS: Final = {
    "adding": "adding the next credentials",
    "restarting": "restarting the workloads that use it",
    "retiring": "retiring the former credentials",
}


def rotate(
    options: ChangeOptions,
    name: Annotated[str, Argument(metavar="NAME", help="A database, such as notes.db")],
    now: Annotated[
        bool, Option("--now", help="Do not wait for tasks with the former credentials, whose requests then fail")
    ] = False,
    discard_data: DiscardOption = False,
) -> None:
    """Change a database's credentials, and restart the services that use it, in a rollout.

    The former credentials work until no replica, batch task or session has them. The cluster finishes the rotation by itself.
    While one is under way, this command follows it, and begins no other.

    Example: loggos db rotate notes.db
    """
    deadline_s = time.monotonic() + (options.timeout_s or float("inf"))
    with fleet_client(options.cluster) as api:
        round_number = api.send_through_election(DB_ROTATE(name=name, now=now, may_discard=discard_data))
        view = _follow(api, name, round_number, options, deadline_s)
    is_done = _has_ended(view, round_number)
    if options.as_json:
        text.print_json(view)
    elif is_done and not view.is_incomplete:
        print(f"The credentials of {name} are rotated. The former ones are refused, and their connections are closed.")
    elif options.detach and not is_done:
        print(f"The credentials of {name} are being rotated. `loggos db show {name}` says when that has ended.")
    if is_done and view.is_incomplete:
        raise CommandError(Situation.NEGATIVE_RESULT, f"only the application's credentials of {name} are rotated. {view.caveat}")
    if is_done and view.caveat:
        warn(view.caveat)
    if not is_done and not options.detach:
        advice = "The cluster continues, and the former credentials may still work. With --now, it waits for no task"
        raise CommandError(Situation.NEGATIVE_RESULT, f"{_progress(view, is_explained=True)}. {advice}")


def _has_ended(view: RotationView, round_number: int) -> bool:
    """Return whether the rotation with this number is over. A later one may already have begun."""
    return view.round > round_number or (view.round == round_number and view.step == "done")


def _follow(api: FleetClient, name: str, round_number: int, options: ChangeOptions, deadline_s: float) -> RotationView:
    """Print each step of a rotation, and return its state once it has ended, at the deadline, or with --detach at once."""
    shown = ""
    step = ""
    step_began_s = 0.0
    while True:
        view = api.send(DB_ROTATION(name=name), retry_s=OUTAGE_S)
        if _has_ended(view, round_number) or options.detach or time.monotonic() >= deadline_s:
            return view
        if view.step != step:
            step = view.step
            step_began_s = time.monotonic()
        is_slow = time.monotonic() - step_began_s > PATIENCE_S
        # The step "restarting" always says which tasks it waits for. The other steps do so only if they are slow.
        line = _progress(view, is_explained=step == "restarting" or is_slow)
        is_news = not shown.startswith(line)  # The same step with less detail is not printed again.
        if is_news and view.round == round_number and not options.as_json:
            print(line, flush=True)
            shown = line
        time.sleep(POLL_S)


def _progress(view: RotationView, *, is_explained: bool) -> str:
    """Return the line for a rotation's present step. If it `is_explained`, it says what the step waits for."""
    line = f"{view.name}: {_STEPS.get(view.step, view.step)}"
    if is_explained and view.waits_for:
        line += f"; waiting for {', '.join(view.waits_for[:NAMED_MAX])}"
        if len(view.waits_for) > NAMED_MAX:
            line += f" and {len(view.waits_for) - NAMED_MAX} more"
    return line
