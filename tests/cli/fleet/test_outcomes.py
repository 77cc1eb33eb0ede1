"""How `loggos run` ends when its output does not arrive, with an agent whose replies are written by hand."""

import errno

import msgspec
import pytest

from loggos.cli.exit_codes import CommandError
from loggos.cli.fleet.run import follow_run, stopped_on_interrupt
from loggos.client.fleet.api import FleetClient
from loggos.fleet.api.status import details_of
from loggos.fleet.api.views import LogCursor, Logs, Output
from loggos.fleet.state.table_rows import Cause, Run, RunState
from tests.fleet.api.test_diagnosis import BATCH, NOW_MS, ended, rows


class Agent(FleetClient):
    def __init__(self, *output, has_gap=False, code=0):
        super().__init__(agents=["never used"])
        self.has_connected = True
        run = Run(1, "api", 1, state=RunState.FAILED if code else RunState.SUCCEEDED)
        self.called = []
        self._replies = {
            "fleet.logs": Logs(output, LogCursor(has_gap=has_gap), True, False, True),
            "fleet.show": details_of(rows(ended(Cause.EXITED, code, run=1), spec=BATCH, runs=(run,)), NOW_MS),
        }

    def call(self, route, **_):
        self.called.append(route)
        return msgspec.to_builtins(self._replies.get(route))


def test_output_with_a_gap_is_not_a_success(capsys):
    """Output that was rotated away before it was read went unnoticed (nomad#23709)."""
    gap = Output(7, 0, "stdout", b"the rest", 1000, 0)
    for agent in Agent(gap), Agent(has_gap=True):
        with pytest.raises(CommandError, match="succeeded, but some of its output is missing"):
            follow_run(agent, "api", needs_output=True)
    assert follow_run(Agent(gap, code=5), "api", needs_output=True) == 5
    assert follow_run(Agent(msgspec.structs.replace(gap, stream="stderr")), "api", needs_output=True) == 0
    assert follow_run(Agent(gap), "api") == 0


@pytest.mark.parametrize("number", [errno.EPIPE, errno.ENOSPC])
def test_the_task_is_stopped_if_its_output_cannot_be_written(number):
    agent = Agent()
    with pytest.raises(OSError, match="cannot write"), stopped_on_interrupt(agent, "api"):
        raise OSError(number, "cannot write")
    assert agent.called == ["fleet.stop"]
