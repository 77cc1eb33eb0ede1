"""What a rollout prints while it waits."""

from types import SimpleNamespace

import pytest

from loggos.cli.fleet.rollout import progress_note
from loggos.fleet.api.views import Finding

UNHEALTHY = Finding("unhealthy", "Its health check fails: nothing listens at 127.0.0.1:12000.")


@pytest.mark.parametrize(("state", "is_reported"), [("rolling", False), ("reverting", True), ("failed", True)])
def test_a_replica_that_is_still_starting_is_not_reported_as_failing(state, is_reported):
    note = progress_note(SimpleNamespace(state=state, cause=UNHEALTHY, findings=[UNHEALTHY]))
    assert note == (UNHEALTHY.what if is_reported else "Waiting for its health check to pass.")
