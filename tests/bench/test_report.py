"""What the benchmarks print, record and compute from their figures."""

from __future__ import annotations

import io
import json
from datetime import date
from pathlib import Path

import pytest

from loggos.base.errors import ConfigError
from loggos.bench import coordination, failover, fsync_metrics, main, peers, population, report, workspace
from loggos.bench.clusters import NODES, free_base_port
from loggos.bench.peers import LoggosCluster
from loggos.node.ports import PORTS_PER_NODE

SAMPLE = report.BenchReport(
    "sample",
    {"machine": "2 cores"},
    [report.Table("T", ("system", "ops/s"), [("Loggos", "40,000"), ("a|b", "7")])],
    notes=["one note"],
    data={"systems": {"loggos": 1}},
)


def test_plain_text_lines_columns_up() -> None:
    out = io.StringIO()
    report.write(SAMPLE, out)
    lines = out.getvalue().splitlines()
    assert lines[lines.index("T") + 1 :][:3] == ["system  ops/s", "Loggos  40,000", "a|b     7"]
    assert lines[-1] == "  note: one note"


def test_json_holds_everything() -> None:
    value = json.loads(report.to_json(SAMPLE))
    assert value["systems"] == {"loggos": 1}
    assert value["facts"]["machine"] == "2 cores"
    assert value["notes"] == ["one note"]
    assert value["problems"] == []


def test_a_new_record_opens_with_the_method(tmp_path: Path) -> None:
    path = tmp_path / "RESULTS.md"
    words = report.replay_command(["coordination", "--record", "x.md", "--seconds", "5", "--data=/somewhere"])
    report.record(SAMPLE, path, words, date(2026, 1, 2))
    text = path.read_text()
    assert text.startswith(report.HEADER + "\n## sample\n\n`loggos bench coordination --seconds 5`\n\n- measured: 2026-01-02\n")
    assert "| a\\|b | 7 |" in text


def test_a_record_holds_the_newest_figures_of_a_command_once(tmp_path: Path) -> None:
    path = tmp_path / "RESULTS.md"
    others = "## by hand\n\nSays much.\n\n## another program\n\n`python -m bench.micro.table`\n\n- 7\n"
    old = "## {}: speed\n\n`loggos bench coordination --seconds 4`\n\n- 1\n"
    path.write_text(f"# Results\n\nHow.\n\n{old.format('first')}\n{others}\n{old.format('second')}")
    for rounds in ("20", "8"):
        report.record(SAMPLE, path, report.replay_command(["failover", "--pause", "--rounds", rounds]), date(2026, 1, 2))
    report.record(SAMPLE, path, report.replay_command(["failover"]), date(2026, 1, 2))
    report.record(SAMPLE, path, report.replay_command(["coordination", "--seconds=5"]), date(2026, 1, 2))
    text = path.read_text()
    assert [line for line in text.splitlines() if line.startswith("`")] == [
        "`loggos bench coordination --seconds=5`",
        "`python -m bench.micro.table`",
        "`loggos bench failover --pause --rounds 8`",
        "`loggos bench failover`",
    ]
    assert text.startswith("# Results\n\nHow.\n\n## sample\n")
    assert others.strip() in text
    assert "\n\n\n" not in text


def test_a_place_that_cannot_be_written_to_is_reported_before_measuring(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.main(["failover", "--record", str(tmp_path / "none" / "RESULTS.md")]) == 2
    assert "its directory does not exist" in capsys.readouterr().err


def test_a_problem_makes_the_exit_code_one() -> None:
    assert report.BenchReport("x").exit_code == 0
    assert report.BenchReport("x", problems=["broken"]).exit_code == 1


@pytest.mark.parametrize(
    ("values", "goal", "expected"),
    [
        ([40.0, 10.0], 4.0, ("4.00×", "≥ 4×: met")),
        ([39.0, 10.0], 4.0, ("3.90×", "≥ 4×: MISSED")),
        ([40.0, 10.0], None, ("4.00×", "")),
        ([40.0, None], 4.0, ("", "≥ 4×")),
        ([40.0], None, ("", "")),
    ],
)
def test_ratios_are_judged_against_their_goal(values: list[float | None], goal: float | None, expected: tuple[str, str]) -> None:
    assert coordination.compare(values, goal) == expected


def test_the_table_has_medians_and_the_worst_maximum(tmp_path: Path) -> None:
    item = coordination.CoordinationResult(LoggosCluster(tmp_path))
    run = {"p50_ms": 1.0, "p99_ms": 2.0, "p999_ms": 3.0, "cpu_us_per_op": 10.0}
    item.runs["set50"] = [{**run, "ops_per_s": rate, "max_ms": worst} for rate, worst in ((10.0, 5.0), (30.0, 50.0), (20.0, 6.0))]
    rows = coordination.scenario_rows(coordination.SCENARIOS[0], [item])
    assert rows[0][:4] == ("setData, 50 clients one at a time", "Loggos", "20", "10–30")
    assert rows[0][4:] == ("1.00", "2.00", "3.00", "50.0", "10.0", "", "≥ 2×")
    assert len(rows) == 1
    assert len(rows[0]) == len(coordination.LOAD_COLUMNS)


def test_fail_over_is_judged_by_median_and_worst(tmp_path: Path) -> None:
    options = failover.FailoverOptions()
    item = failover.FailoverResult(LoggosCluster(tmp_path), gaps_ms=[100.0, 150.0, 499.0])
    assert failover.result_row(item, options)[1:5] == ("3", "150", "499", "100")
    assert failover.result_row(item, options)[-1] == "≤ 200 / 500 ms: met"
    item.gaps_ms.append(501.0)
    assert failover.result_row(item, options)[-1] == "≤ 200 / 500 ms: MISSED"


def test_a_write_lost_in_an_early_round_fails_the_run(tmp_path: Path) -> None:
    item = failover.FailoverResult(LoggosCluster(tmp_path))
    item.add_tally({"acknowledged": 5, "acknowledged_writes_lost": 1, "errors": {"-4": 1}})
    item.add_tally({"acknowledged": 7, "acknowledged_writes_lost": 0, "errors": {"-4": 2}})
    assert item.tally == {"acknowledged": 12, "acknowledged_writes_lost": 1, "errors": {"-4": 3}}
    result = report.BenchReport("x")
    failover.fill_report(result, [item], failover.FailoverOptions())
    assert result.problems == ["Loggos: acknowledged writes lost: 1"]


def test_mntr_gives_the_syncs() -> None:
    text = "zk_version\t3.8.0\nzk_avg_fsynctime\t0.25\nzk_max_fsynctime\t52\nzk_cnt_fsynctime\t10\n"
    assert fsync_metrics.parse_mntr(text) == {"mean_ms": 0.25, "max_ms": 52.0, "count": 10.0}
    assert fsync_metrics.parse_mntr("zk_version\t3.8.0\n") is None


def test_openmetrics_gives_percentiles_of_the_fdatasync_histogram() -> None:
    text = "\n".join(
        [
            "# TYPE loggos_fdatasync_seconds histogram",
            'loggos_fdatasync_seconds_bucket{le="0.001"} 60',
            'loggos_fdatasync_seconds_bucket{le="0.01"} 98',
            'loggos_fdatasync_seconds_bucket{le="0.1"} 100',
            'loggos_fdatasync_seconds_bucket{le="+Inf"} 100',
            'loggos_turn_seconds_bucket{le="+Inf"} 7',
        ]
    )
    assert fsync_metrics.parse_openmetrics(text) == {"p50_ms": 1.0, "p99_ms": 100.0, "count": 100.0}
    assert fsync_metrics.parse_openmetrics("") is None


def test_impossible_orders_are_refused_in_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.main(["coordination", "--peer", "none", "--skip-loggos"]) == 2
    assert capsys.readouterr().err == "loggos: nothing to measure: Loggos is skipped and there is no peer\n"
    with pytest.raises(ConfigError, match="choose among set50"):
        coordination.run(coordination.CoordinationOptions(only=("nothing",)))
    with pytest.raises(ConfigError, match="choose among kill"):
        failover.run(failover.FailoverOptions(fault="drown"))
    with pytest.raises(ConfigError, match="unknown peer"):
        workspace.make_clusters(workspace.Systems(peer="etcd"), Path())


def test_a_zookeeper_that_was_unpacked_takes_the_place_of_debians(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="neither that nor its lib/ holds"):
        peers.zookeeper_class_path(str(tmp_path))
    (tmp_path / "lib").mkdir()
    (tmp_path / "lib" / "zookeeper-3.9.6.jar").touch()
    assert peers.zookeeper_class_path(str(tmp_path)) == f"{tmp_path}/conf:{tmp_path}/lib/*"


def test_the_report_says_how_the_znodes_were_made(tmp_path: Path) -> None:
    made = {"znodes": 2_000, "znodes_s": 0.5, "leader_changes": 1, "sessions": 20, "sessions_s": 0.1}
    reported = report.BenchReport("x")
    for _ in range(2):
        population.fill_report(reported, [(LoggosCluster(tmp_path), made)])
    (table,) = reported.tables
    assert table.rows == [("Loggos", "2,000", "4,000", "1", "20", "200", "0")] * 2
    assert len(table.columns) == len(table.rows[0])


def test_two_clusters_of_one_run_get_different_ports() -> None:
    first = free_base_port()
    second = free_base_port([first])
    assert abs(first - second) >= PORTS_PER_NODE * NODES


def test_a_memory_file_system_is_refused() -> None:
    with pytest.raises(ConfigError, match="is in memory"):
        workspace.check_disk(Path("/x"), "tmpfs")
    workspace.check_disk(Path("/x"), "ext4")
