"""`loggos run` against real nodes."""

import json
import signal
import subprocess
import sys

import pytest

from loggos.client.fleet.api import FleetClient
from loggos.fleet.specs.workloads import Kind
from tests.fleet.running import DEADLINE_S, service
from tests.waiting import wait_for

pytestmark = pytest.mark.process


def state(fleet, name):
    return fleet.call("fleet.show", name=name)["status"]["state"]


def test_it_returns_both_streams_and_the_exit_code(loggos):
    result = loggos("run", "--env", "WORD=a b", "--", "sh", "-c", 'printf "$WORD\\033"; echo wrong >&2; exit 3', code=3)
    assert (result.out, result.err) == ("a b\x1b", "wrong\n")


def test_output_that_needs_many_calls_arrives_whole(loggos):
    assert loggos("run", "--", "seq", "100000").out == "".join(f"{number}\n" for number in range(1, 100_001))


def test_the_lines_of_several_tasks_are_marked_with_their_numbers(loggos):
    result = loggos("run", "--count", "3", "--gang", "--", "sh", "-c", "printf $LOGGOS_TASK_NUMBER/$LOGGOS_TASK_COUNT")
    assert sorted(result.out.splitlines()) == ["[0] 0/3", "[1] 1/3", "[2] 2/3"]


def test_json(loggos):
    line, end = map(json.loads, loggos("run", "--json", "--", "echo", "hello").out.splitlines())
    assert (line["stream"], line["line"], end["state"], end["exit_code"]) == ("stdout", "hello", "succeeded", 0)


def test_what_cannot_run_says_why(loggos):
    assert "cannot run 'no-such-program'" in loggos("run", "--", "no-such-program", code=127).err
    assert "time limit" in loggos("run", "--timeout", "100ms", "--", "sleep", "600", code=124).err
    assert "--memory: no node can hold" in loggos("run", "--memory", "15TiB", "--", "true", code=2).err
    assert "--cpu: 'lots' is not" in loggos("run", "--cpu", "lots", "--", "true", code=2).err
    assert "--queue: there is no queue 'absent'" in loggos("run", "--queue", "absent", "--", "true", code=2).err


@pytest.mark.full
def test_running_out_of_memory_is_named(loggos):
    hog = "import time; x = b'x' * (300 << 20); time.sleep(600)"
    assert "ran out of memory" in loggos("run", "--memory", "64MiB", "--", "python", "-c", hog, code=137).err


@pytest.mark.full
def test_it_runs_in_an_uploaded_folder(loggos, tmp_path):
    (tmp_path / "note.txt").write_text("from the folder")
    assert loggos("run", "--folder", str(tmp_path), "--", "cat", "note.txt").out == "from the folder"


def test_a_repeated_submission_runs_once_whichever_agent_gets_it(fleet):
    spec = service("submitted-twice", "false", kind=Kind.TASK, is_temporary=True)
    for address in fleet.apis:
        with FleetClient(agents=[address]) as api:
            api.call("fleet.apply", retry_s=DEADLINE_S, specs=[spec])
        wait_for(lambda: state(fleet, spec.name) == "failed")
    assert len(fleet.call("fleet.show", name=spec.name)["runs"]) == 1


@pytest.mark.parametrize("number", [signal.SIGINT, pytest.param(signal.SIGTERM, marks=pytest.mark.full)])
def test_a_signal_stops_the_task(fleet, number):
    command = [sys.executable, "-m", "loggos", "run", "--", "sh", "-c", "echo $LOGGOS_WORKLOAD; exec sleep 600"]
    with subprocess.Popen(command, env=fleet.environment, stdout=subprocess.PIPE, text=True) as process:
        name = process.stdout.readline().strip()
        process.send_signal(number)
        try:
            assert process.wait(DEADLINE_S) == 128 + number
        finally:
            process.kill()
    wait_for(lambda: state(fleet, name) == "stopped")


def test_constraints_reach_the_scheduler(loggos):
    name = loggos("run", "--detach", "--constraint", "zone = moon", "--", "true").out.strip()
    assert "`constraints`" in wait_for(lambda: "zone = moon" in (said := loggos("fleet", "why", name).text) and said)
    loggos("fleet", "stop", "--remove", "--yes", name)


def test_queues_gangs_and_priorities_reach_the_scheduler(loggos, fleet):
    loggos.apply("[queue.narrow]\nlimit = {cpu = 0.02}")
    options = "run", "--detach", "--queue", "narrow", "--cpu", "0.01", "--memory", "16MiB"
    gang = loggos(*options, "--count", "3", "--gang", "--", "true").out.strip()
    wait_for(lambda: "for each of 3 tasks at once, which would take the queue narrow" in loggos("fleet", "why", gang).text)
    assert len(fleet.tasks(gang, "pending")) == 3
    loggos("fleet", "stop", gang)

    holder = loggos(*options, "--cpu", "0.02", "--priority", "9", "--", "sleep", "600").out.strip()
    wait_for(lambda: state(fleet, holder) == "running")
    low, high = (loggos(*options, "--cpu", "0.02", "--priority", level, "--", "sleep", "600").out.strip() for level in "15")
    wait_for(lambda: all(fleet.tasks(name) for name in (low, high)))
    loggos("fleet", "stop", holder)
    wait_for(lambda: "running" in (state(fleet, low), state(fleet, high)))
    assert (state(fleet, low), state(fleet, high)) == ("pending", "running")
    loggos("fleet", "stop", low, high)
