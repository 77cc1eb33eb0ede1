"""Output that cannot be delivered is reported, and the cursor remembers it until the run ends."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from loggos.fleet.api.endpoints.logs import ReadLogs
from loggos.fleet.api.logs import STREAMS, LogApi
from loggos.fleet.api.views import LogCursor
from loggos.fleet.runner.logs import LogWriter, read_log
from loggos.fleet.state.table_rows import Cause, Run, RunState, Task, TaskState
from loggos.node.api import Call
from tests.fleet.api.test_diagnosis import BATCH, NOW_MS, RUNNING, ended, rows
from tests.fleet.api.test_lent_rights import submitter
from tests.fleet.secrets.test_fencing import CLIENT

DONE = ended(Cause.EXITED, run=1)


@pytest.fixture
def read(tmp_path):
    """Reads a run of these tasks. Node 1 has the output of task 7, and node 2 is down."""
    (tmp_path / "7").mkdir()

    async def ask(node, name, request, reply):
        return {task: tuple(read_log(tmp_path / str(task), stream, 0, 100) for stream in STREAMS) for task in request.offsets}

    def read(*tasks, cursor=None, is_current=True):
        clock = SimpleNamespace(wall_ms=lambda: NOW_MS + 3_600_000)
        api = LogApi(SimpleNamespace(answer=lambda *_: None, ask=ask, env=SimpleNamespace(clock=clock)))
        state = RunState.SUCCEEDED if all(task.state is TaskState.ENDED for task in tasks) else RunState.ACTIVE
        known = rows(*tasks, spec=BATCH, runs=(Run(1, "api", 1, state=state),))
        return asyncio.run(api._read(Call(submitter("alice"), CLIENT, is_current), known, ReadLogs("api", cursor=cursor)))

    return read


def test_a_task_that_is_silent_or_still_starting_leaves_no_gap(read):
    cursor = read(DONE, Task(8, "api", 1, 1, TaskState.PLACED, node=1, run=1)).cursor
    assert not cursor.has_gap and not cursor.notes


def test_a_gap_is_remembered_while_other_tasks_run(read):
    lost = replace(DONE, id=6, node=2)
    first = read(lost, replace(RUNNING, run=1))
    last = read(lost, DONE, cursor=first.cursor)
    assert "is missing" in first.cursor.notes[0] and last.is_finished and last.cursor.has_gap


def test_output_that_its_node_has_removed_is_not_taken_for_silence(read):
    """The logs of a task that was still listed had been collected (nomad#3995, nomad#18216)."""
    cursor = read(DONE, replace(DONE, id=8)).cursor
    assert cursor.has_gap and "had no room" in cursor.notes[0]


@pytest.mark.parametrize("stream", STREAMS)
def test_output_that_the_disk_refused_is_reported(read, tmp_path, stream):
    segment = tmp_path / "7" / f"{stream}.0"
    segment.mkdir()
    LogWriter(segment.parent, stream).write(b"refused")
    segment.rmdir()
    cursor = read(DONE).cursor
    assert cursor.has_gap == (stream == "stdout") and "had no room" in cursor.notes[0]


def test_a_task_whose_row_was_dropped_before_it_was_read_is_reported(read):
    cursor = read(DONE, cursor=LogCursor({6: (0, 0), 7: (0, 0)}, 7)).cursor
    assert cursor.has_gap and "forgotten" in cursor.notes[0]


def test_an_agent_that_lags_keeps_the_place_in_tasks_that_it_does_not_know(read):
    cursor = LogCursor({8: (5, 0)}, 8)
    assert read(DONE, cursor=cursor, is_current=False).cursor == cursor
