"""`loggos db rotate`: begins a rotation of a database's credentials, and follows it."""

from __future__ import annotations

import time
from typing import Annotated, Final

import msgspec
from typer import Argument, Option

from loggos.cli.connection import fleet_client
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.fleet import text
from loggos.cli.fleet.output import OUTAGE_S
from loggos.cli.fleet.rollout import ChangeOptions
from loggos.fleet.managed.views import RotationView

POLL_S: Final = 0.3
NAMED_MAX: Final = 5  # of the tasks that it waits for
PATIENCE_S: Final = 3.0  # for which the instances may take a step without an explanation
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
) -> None:
    """Change a database's credentials, and restart the services that use it, one replica at a time.

    The former credentials work until no replica, batch task or session has them. The cluster finishes the rotation by itself.
    While one is under way, this command follows it, and begins no other.

    Example: loggos db rotate notes.db
    """
    deadline_s = time.monotonic() + (options.timeout_s or float("inf"))
    shown = ""
    step, step_s = "", 0.0
    with fleet_client(options.cluster) as api:
        number = api.call_through_election("db.rotate", name=name, now=now)
        while True:
            view = msgspec.convert(api.call("db.rotation", retry_s=OUTAGE_S, name=name), RotationView)
            is_done = view.round > number or (view.round, view.step) == (number, "done")
            if is_done or options.detach or time.monotonic() >= deadline_s:
                break
            if view.step != step:
                step, step_s = view.step, time.monotonic()
            line = _progress(view, is_explained=step == "restarting" or time.monotonic() - step_s > PATIENCE_S)
            if not shown.startswith(line) and view.round == number and not options.as_json:
                print(shown := line, flush=True)
            time.sleep(POLL_S)
    if options.as_json:
        text.print_json(view)
    elif is_done:
        print(f"The credentials of {name} are rotated. The former ones are refused, and their connections are closed.")
    elif options.detach:
        print(f"The credentials of {name} are being rotated. `loggos db show {name}` says when that has ended.")
    if is_done and view.caveat:
        warn(view.caveat)
    if not is_done and not options.detach:
        advice = "The cluster continues, and the former credentials may still work. With --now, it waits for no task"
        raise CommandError(Situation.NEGATIVE_RESULT, f"{_progress(view, is_explained=True)}. {advice}")


def _progress(view: RotationView, *, is_explained: bool) -> str:
    named = ", ".join(view.waits_for[:NAMED_MAX]) if is_explained else ""
    more = f" and {len(view.waits_for) - NAMED_MAX} more" * (len(view.waits_for) > NAMED_MAX)
    return f"{view.name}: {_STEPS.get(view.step, view.step)}" + f"; waiting for {named}{more}" * bool(named)
