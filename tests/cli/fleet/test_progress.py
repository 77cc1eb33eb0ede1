"""What a rollout prints while it waits."""

from types import SimpleNamespace

import pytest

from loggos.cli.fleet.rollout import Progress, progress_note
from loggos.fleet.api.status import status_of
from loggos.fleet.api.views import Finding
from tests.fleet.api.test_diagnosis import NOW_MS, READY, rows

UNHEALTHY = Finding("unhealthy", "Its health check fails: nothing listens at 127.0.0.1:12000.")


@pytest.mark.parametrize(("state", "is_reported"), [("rolling", False), ("reverting", True), ("failed", True)])
def test_a_replica_that_is_still_starting_is_not_reported_as_failing(state, is_reported):
    note = progress_note(SimpleNamespace(state=state, cause=UNHEALTHY, findings=[UNHEALTHY]))
    assert note == (UNHEALTHY.what if is_reported else "Waiting for its health check to pass.")


def test_a_stop_shows_what_is_left_and_leaves_the_result_to_the_command(capfd):
    progress = Progress(only_state="stopping")
    for tasks in (READY,), (READY,), ():
        progress.show([status_of(rows(*tasks, is_stopped=True), NOW_MS)])
    (line,) = capfd.readouterr().out.splitlines()
    assert line.startswith("api: stopping; no replicas, 1 to end")
