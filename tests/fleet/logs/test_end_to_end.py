"""`loggos fleet logs` against a real node."""

import json
import re

import pytest

from tests.cli.fleet.kit import Commands
from tests.waiting import wait_for

pytestmark = pytest.mark.process

FILE = """
[application]
name = "till"
release = "echo migrating {word}"
{logs}
[service.{service}]
command = '''echo {word}; python -c "import json; json.loads('{word}')"; exec sleep 600'''
healthy_after = "100ms"
[task.flood]
command = "seq 2000000; echo done >&2"
cron = "0 0 1 1 *"
"""


def test_logs_have_times_a_past_and_an_end(fleet, capsys, tmp_path):
    loggos = Commands(fleet, capsys, tmp_path)

    def apply(word, service="web", logs=""):
        loggos.apply(FILE.format(word=word, service=service, logs=logs))
        wait_for(lambda: any("JSONDecodeError" in line["text"] for line in found(f"till.{service}")), "the traceback")

    def found(*words):
        return [json.loads(line) for line in loggos("fleet", "logs", *words, "--json").out.splitlines()]

    apply("first", "old")
    apply("second")
    words = [(line["release"], line["workload"], line["text"]) for line in found("till") if line["stream"] == "stdout"]
    assert words[:3] == [
        (1, "till.release", "migrating first"),
        (1, "till.old", "first"),
        (2, "till.release", "migrating second"),
    ]
    assert re.fullmatch(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3} r1 \[old \d+\] first\n", loggos("fleet", "logs", "till.old").out)
    assert loggos("fleet", "logs", "till.release").out == "migrating second\n"
    assert "did you mean till.web?" in loggos("fleet", "logs", "till.wep", code=1).err
    traceback = loggos("fleet", "logs", "till.web", "--since", "1h", "-iE", "--grep", r"RAW_decod\w").out
    assert "] Traceback (most recent" in traceback and "] json.decoder.JSONDecodeError" in traceback.splitlines()[-1]
    assert "no line matches" in loggos("fleet", "logs", "till", "--grep", "first|second").err
    assert not found("till", "--until", "1h")

    loggos("fleet", "start", "till.flood")
    flood = found("till.flood", "--timestamps")
    dropped = sum(int(line["text"].split()[0].replace(",", "")) for line in flood if line["stream"] == "loggos")
    assert dropped and dropped + sum(line["stream"] == "stdout" for line in flood) == 2_000_000
    assert f"{dropped:,} lines were dropped" in loggos("fleet", "logs", "till", "--grep", "done").err

    assert fleet.call("fleet.erase_logs", name="till.") == {"failed": []}
    assert not found("till", "-n", "1")

    loggos.apply(FILE.format(word="third", service="web", logs='logs = { keep = "2s" }'))
    wait_for(lambda: not found("till", "-n", "1"), "the deletion of all lines")

    apply("fourth", "last")
    loggos("fleet", "stop", "--remove", "--yes", "till")
    wait_for(lambda: loggos("fleet", "logs", "till", code=None).code, "the removal")
    apply("fifth")
    assert not found("till", "--grep", "fourth")
    loggos("fleet", "stop", "--remove", "--yes", "till")
