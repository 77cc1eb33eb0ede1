"""`loggos plan make --machines N`, and the default horizon of a short history."""

import json
from pathlib import Path

import numpy as np
import pytest

from loggos.planner.forecast.horizon import MONTH_S, Horizon, supported_horizon
from loggos.planner.types import Series
from tests.cli.test_plan import bad, hours, run

DAY_S = 86_400


def cpu_file(path, first_peak, last_peak, days=14):
    """Write hourly CPU percentages, whose daily peak goes from `first_peak` to `last_peak`, and is cut off at 100."""
    rows = ["time,CPU %"]
    for hour in range(24 * days):
        peak = first_peak + (last_peak - first_peak) * hour / (24 * days)
        percent = peak * (1 if hour % 24 in range(8, 20) else 0.5) - hour % 7 / 5
        rows.append(f"{1_767_571_200 + 3600 * hour},{min(percent, 100):.1f}")
    path.write_text("\n".join(rows) + "\n", encoding="utf-8")
    return str(path)


def printed(*words):
    result = run("make", *words)
    assert result.exit_code == 0, result.exception
    return " ".join(result.stdout.split())


@pytest.mark.parametrize(
    ("machines", "cpu", "nodes", "verdict"),
    [
        ("4", "60", 4, "Your 4 machines are enough for today's peak."),  # 2.4 machines' work is 80 % of 3
        ("4", "61 %", 5, "Add 1 machine now: today's peak needs 5, and you have 4. After the loss of one, the rest would"),
        ("6", "20%", 3, "Your 6 machines are enough for today's peak. For the CPU alone, 3 would be enough."),
        ("1", "0.6%", 2, "Add 1 machine now: today's peak needs 2, and you have 1. Nothing would run after the loss"),
        ("4", "100", 6, "Add at least 2 machines now"),
    ],
)
def test_the_number_of_machines_and_their_peak_are_enough(machines, cpu, nodes, verdict):
    answer = json.loads(printed("--machines", machines, "--peak-cpu", cpu, "--json"))
    assert answer["verdict"].startswith(verdict) and answer["plan"]["nodes"] == nodes
    assert answer["is_lower_bound"] == (cpu == "100") and answer["horizon_days"] == 0 and answer["plan"]["cost_per_month"] is None


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--data cpu.csv", "If --data has CPU percentages, add --machines N. If it has requests, add --machines N --peak-cpu"),
        ("--machines 4", "add their CPU use"),
        ("--peak-cpu 60", "add the number of machines"),
        ("--machines 0 --peak-cpu 60", "from 1 to 1,000"),
        ("--machines 4 --peak-cpu 0.6", "write --peak-cpu 60% or --peak-cpu 0.6%"),
        ("--machines 4 --peak-cpu 240", "at most 100 %"),
        ("--machines 4 --peak-cpu nan", "at most 100 %"),
        ("--machines 4 --peak-cpu 60 --price 0", "--price 0: write a number above 0"),
        ("--machines 4 --peak-cpu 60 --months 3", "--months: only for the forecast of measured data"),
        ("--machines 4 --per-node 100", "--machines and --per-node each say what a machine can take"),
        ("--machines 4 --cluster", "plan from the cluster's own history"),
    ],
)
def test_an_error_shows_what_to_type(words, message):
    assert message in bad("make", *words.split())


def test_a_file_of_the_other_kind_names_the_options_for_it(tmp_path):
    assert "--machines N" in bad("make", "--data", cpu_file(tmp_path / "cpu.csv", 50, 50), "--per-node", "100")
    assert "add --peak-cpu" in bad("make", "--data", str(hours(tmp_path / "load.csv")), "--machines", "4")


@pytest.mark.slow
def test_the_manual_shows_the_plan_from_a_cpu_history(tmp_path):
    page = tmp_path / "plan.html"
    text = printed("--data", cpu_file(tmp_path / "cpu.csv", 44, 54, days=42), "--machines", "4", "--report", str(page))
    manual = (Path(__file__).parents[2] / "docs" / "guides" / "planning.md").read_text(encoding="utf-8")
    shown = manual.split("$ loggos plan make --data cpu.csv --machines 4\n")[1].split("```")[0]
    assert text == " ".join(shown.split())
    assert text.startswith("Your 4 machines are enough today. Plan for") and text.count("in proportion to the load") == 1
    html = page.read_text(encoding="utf-8")
    assert "<svg" in html and "The peaks are from the forecast" in html and "requests/s" not in html + text


@pytest.mark.slow
def test_a_full_cpu_gives_a_lower_bound_and_the_forecast_passes_100(tmp_path):
    answer = json.loads(printed("--data", cpu_file(tmp_path / "cpu.csv", 80, 105), "--machines", "4", "--price", "40", "--json"))
    assert answer["is_lower_bound"] and "a full CPU hides the demand beyond it: the CPU reached 100 %" in answer["verdict"]
    assert answer["peaks"][0] == {"name": "today", "cpu_percent": 100, "machines": 6} and answer["peaks"][2]["cpu_percent"] > 100
    assert answer["plan"]["cost_per_month"] == 40 * answer["plan"]["nodes"] > 240


@pytest.mark.slow
def test_requests_and_the_cpu_at_their_peak_give_the_plan_of_per_node(tmp_path):
    """4 machines at 79 % serve 1,106 requests/s, so 350 fill one."""
    load = str(hours(tmp_path / "load.csv"))
    answer = json.loads(printed("--data", load, "--machines", "4", "--peak-cpu", "79", "--json"))
    known = json.loads(printed("--data", load, "--per-node", "350", "--json"))
    assert answer["plan"]["nodes"] == known["plan"]["nodes"] and answer["horizon_days"] == 28
    assert answer["peaks"][1]["cpu_percent"] == pytest.approx(known["load"]["value"] / 14, rel=0.01)
    assert "peak of 1,106 requests/s" in answer["notes"][0] and "350 requests/s fill a machine" in answer["notes"][0]
    shortened = "The forecast ends after 28 days, not 6 months, because the history covers only 14 days."
    assert shortened in answer["notes"] and shortened in known["notes"]


@pytest.mark.slow
@pytest.mark.parametrize("capacity", ["--per-node 350", "--machines 4 --peak-cpu 60"])
def test_an_explicit_horizon_is_not_shortened(tmp_path, capacity):
    words = ("make", "--data", str(hours(tmp_path / "load.csv", days=7)), *capacity.split())
    assert "14 days" in run(*words).stdout
    assert "or add --force" in bad(*words, "--months", "1")
    forced = run(*words, "--months", "1", "--force")
    assert "1 month" in forced.stdout and "was forced: the intervals are untested" in forced.stderr
    assert "The forecast ends" not in forced.output


@pytest.mark.parametrize(
    ("history_hours", "ahead_s", "lead_s", "reason"),
    [
        (24 * 99, 6 * MONTH_S, 14 * DAY_S, ""),
        (24 * 92, 6 * MONTH_S, 0, ""),
        (24 * 30 + 5, 60 * DAY_S, 0, "after 60 days, not 6 months, because the history covers only 30 days."),
        (13, 26 * 3600, 0, "after 26 hours, not 6 months, because the history covers only 13 hours. It may lack the day's peak."),
    ],
)
def test_the_default_horizon_is_at_most_twice_the_history(history_hours, ahead_s, lead_s, reason):
    steps = np.arange(history_hours, dtype=float)
    found = supported_horizon(Series("load", "1/s", 3600 * steps, 1 + steps % 24), Horizon(6 * MONTH_S, 14 * DAY_S))
    assert found == (ahead_s, lead_s, reason and f"The forecast ends {reason}")
