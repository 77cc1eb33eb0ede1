"""The headline benchmark's procedure and report, with scripted systems, and its workloads on a real cluster."""

from __future__ import annotations

import sys
from dataclasses import replace
from itertools import count, repeat

import pytest

from loggos.base.errors import ConfigError
from loggos.bench import etcd_load, main
from loggos.bench.etcd_load import ACK, DATA, END_STREAM, HEADERS, PING, frame
from loggos.bench.headline import catalog, run, tables
from loggos.bench.headline.catalog import Contender, Row
from loggos.bench.headline.results import Sample
from loggos.bench.headline.systems import System
from loggos.bench.worker import LoadError

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


def scripted(events, **values):
    """Return a row whose systems return these values in turn. A system whose values are None is not installed."""

    def contender(name):
        def start(directory, stack):
            if values[name] is None:
                raise ConfigError(f"cannot find {name}")
            events.append(f"+{name}")
            stack.callback(events.append, f"-{name}")
            return System(name, list)

        return Contender(name, "releases" if name == "ours" else name, start)

    def run_round(system, seconds):
        events.append(system.version)
        return [Sample(100 / next(values[system.version]))]

    return Row("coordination", "set50", ("writes/s",), run_round, tuple(map(contender, values)))


def measured(directory, *rows):
    run.measure(rows, rows, run.Options(directory, 1.0, 2))
    return tables.saved_report(directory, rows)


def test_a_cluster_starts_once_and_the_warm_systems_alternate(tmp_path):
    events = []
    row = scripted(events, ours=repeat(1), peer=repeat(2))
    measured(tmp_path, row, replace(row, key="alone", contenders=row.contenders[:1]))
    assert " ".join(events) == "+ours ours +peer peer peer peer ours peer peer ours -peer ours ours ours -ours"


def test_losses_caps_and_failures_are_shown_and_spare_the_other_systems(tmp_path):
    report = measured(
        tmp_path, scripted([], ours=repeat(2), absent=None, broken=iter([1, 1, 1, 0]), fast=repeat(1), cold=count(1))
    )
    lines = {line[1]: line for line in report.tables[1].rows}
    assert lines["absent"][2] == lines["broken"][2] == "NOT MEASURED"
    assert lines["fast"][3:5] == ("0.50× (0.50–0.50)", "BEHIND")
    assert lines["fast"][-1].endswith("steady") and lines["cold"][-1].endswith("CAP HIT")
    assert report.tables[0].rows[0] == ("fast", "1", "0", "0", "0", "writes/s")
    assert "cannot find absent" in report.problems[0] and report.exit_code == 1


def test_a_repeated_peer_replaces_only_its_own_comparison(tmp_path):
    measured(tmp_path, scripted([], ours=repeat(1), one=repeat(2), two=repeat(4)))
    report = measured(tmp_path, scripted([], ours=repeat(2), one=repeat(6)))
    assert [(line[1], line[3][:4]) for line in report.tables[1].rows] == [
        ("ours", ""),
        ("one", "3.00"),
        ("ours", ""),
        ("two", "4.00"),
    ]


def test_saved_rows_are_recorded_in_one_section_that_names_what_is_missing(tmp_path):
    words = ["headline", "--saved", "--results", str(tmp_path), "--record", str(tmp_path / "out.md")]
    assert main.main(words) == 2
    measured(tmp_path, scripted([], ours=repeat(1)))
    assert main.main(words) == main.main([*words, "--only", "files"]) == 0
    text = (tmp_path / "out.md").read_text()
    assert text.count("## headline") == 1 and "not measured for etcd: set50" in text and str(tmp_path) not in text
    named = [*words, "--section", "the last release"]
    assert main.main(named) == main.main(named) == 0
    both = (tmp_path / "out.md").read_text()
    assert both.startswith(text) and both.count("## headline: the last release") == 1


@pytest.mark.parametrize(
    ("ours", "theirs", "is_rate", "expected"),
    [
        ([0, 0, 1], [1, 1, 1], False, ("", "")),
        ([1, 1, 1], [0, 0, 1], True, ("", "")),
        ([1, 2, 4], [8], False, ("4.00× (2.00–8.00)", "ahead")),
        ([1, 4, 4], [2, 2, 2], True, ("2.00× (0.50–2.00)", "unclear")),
        ([98], [100], True, ("0.98× (0.98–0.98)", "level")),
    ],
)
def test_ratios_and_verdicts(ours, theirs, is_rate, expected):
    assert tables.compare(ours, theirs, is_rate) == expected


def test_rows_are_chosen_by_group_key_and_peer():
    assert [row.key for row in catalog.select(["failover", "set1", "get50"], ["etcd"])] == ["set1", "pause", "kill"]
    with pytest.raises(ConfigError, match="unknown group or row set5: choose among"):
        catalog.select(["set5"], [])


def test_an_etcd_put_counts_only_with_a_message_and_its_trailers():
    puts = etcd_load.Puts(b"key", b"value")
    puts.request()
    reply = (
        frame(PING, 0, 0, b"12345678") + frame(HEADERS, 0, 1) + frame(DATA, 0, 1, bytes(5)) + frame(HEADERS, END_STREAM, 1, b"x")
    )
    assert [puts.receive(bytes([byte])) for byte in reply] == [0] * (len(reply) - 1) + [1]
    assert puts.request().startswith(frame(PING, ACK, 0, b"12345678"))
    with pytest.raises(LoadError, match="rejected"):
        puts.receive(frame(HEADERS, END_STREAM, 3))


@pytest.mark.full
@pytest.mark.parametrize("group", dict.fromkeys(row.group for row in catalog.ROWS))
def test_every_row_runs_on_loggos(tmp_path, group):
    words = ["--only", group, "--peer", "none", "--seconds", "0.5", "--repeats", "1", "--results", str(tmp_path)]
    assert main.main(["headline", *words]) == 0
