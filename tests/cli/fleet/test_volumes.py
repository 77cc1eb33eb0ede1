"""Volumes on a real node."""

from pathlib import Path

import psutil
import pytest

from tests.cli.fleet.kit import DEFAULTS
from tests.waiting import wait_for

pytestmark = pytest.mark.process

COUNTER = """
[service.{name}]
command = "cd $LOGGOS_VOLUME_DATA && printf {word} >> words && echo replica $LOGGOS_REPLICA has $(cat words). && exec sleep 600"
volumes = {{ data = {{ size = "8MiB" }} }}
"""


def wait_for_words(loggos, name, words):
    wait_for(lambda: f"replica 0 has {words}." in loggos("fleet", "logs", name).out, words)


def directory_of(fleet, name):
    return Path(psutil.Process(fleet.ready(name)[0]["pid"]).cwd())


def discard(loggos, name):
    loggos("fleet", "stop", name, "--remove", "--yes")
    loggos("volume", "rm", name, "--yes")
    wait_for(lambda: "No volumes" in loggos("volume", "ls", name).out, "the end of the row")


def test_a_volume_keeps_its_data_until_it_is_deleted(loggos, fleet, tmp_path):
    loggos.apply(COUNTER.format(name="diary", word="a"))
    loggos.apply(COUNTER.format(name="diary", word="b"))
    wait_for_words(loggos, "diary", "ab")
    assert "would start empty" in loggos.apply(COUNTER.format(name="diary", word="b").replace("data =", "dta ="), code=2).text
    loggos("fleet", "stop", "diary", "--remove", "--yes")
    assert "diary/0/data" in loggos("volume", "ls").out
    (volume,) = loggos("volume", "ls", "diary/0", "--json").json["volumes"]
    assert (volume["state"], volume["size_bytes"]) == ("detached", 8 << 20) and volume["used_bytes"] > 0

    other = tmp_path / "other/fleet.toml"
    other.parent.mkdir()
    other.write_text(f'[service.diary]\ncommand = "sleep 600"\nvolumes = ["data"]\n{DEFAULTS}')
    assert "the volumes of diary belongs to another project" in loggos("fleet", "apply", str(other), code=2).text
    loggos.apply(COUNTER.format(name="diary", word="c"))
    wait_for_words(loggos, "diary", "abc")

    directory = directory_of(fleet, "diary")
    assert "--start-empty" in loggos("volume", "rm", "diary", "--yes", code=1).text
    loggos("volume", "rm", "diary", "--start-empty", code=2)  # without a terminal to confirm on
    loggos("volume", "rm", "dia", "--start-empty", "--yes", code=1)
    loggos("volume", "rm", "--start-empty", "--yes", code=2)
    assert loggos("volume", "rm", "diary/0/data", "--start-empty", "--yes", "--json").json["removed"][0]["id"] == volume["id"]
    wait_for_words(loggos, "diary", "c")
    wait_for(lambda: not directory.exists(), "the deletion")
    discard(loggos, "diary")


def test_a_replica_whose_directory_is_missing_waits_for_it(loggos, fleet):
    loggos.apply(COUNTER.format(name="ledger", word="a"))
    wait_for_words(loggos, "ledger", "a")
    directory = directory_of(fleet, "ledger")
    aside = directory.rename(directory.with_name(".aside"))
    loggos("fleet", "restart", "ledger", "--detach")
    wait_for(lambda: "volume rm ledger/0 --start-empty" in loggos("fleet", "why", "ledger").text, "the explanation")
    assert "missing" in loggos("volume", "ls", "ledger").out
    aside.rename(directory)
    wait_for_words(loggos, "ledger", "aa")
    assert "belongs to no volume" not in loggos("volume", "ls").text
    directory.rename(aside)
    discard(loggos, "ledger")
    aside.rename(directory)
    assert directory.name in loggos("volume", "ls").text


@pytest.mark.parametrize(
    ("keys", "error"),
    [
        ('volumes = ["../data"]', "is not a volume's name"),
        ('volumes = ["a-b", "a_b"]', "must differ"),
        ('volumes = ["data"]\nsingleton = true', "contradicts volumes"),
        ('volumes = { data = { path = "/data" } }', "use $LOGGOS_VOLUME_DATA"),
        ('volumes = { data = { path = "/a/../b" } }', "absolute path"),
        ('volumes = { data = { sise = "1GiB" } }', "unknown key"),
        ("volumes = { " + ", ".join(f'v{n}.size = "16TiB"' for n in range(30)) + " }", "the largest disk has"),
    ],
    ids=range(7),
)
def test_a_mistake_is_refused(loggos, keys, error):
    assert error in loggos.apply(f'[service.wrong]\ncommand = "true"\n{keys}', code=2).text
