"""The time until disks, memory and volumes are full, and what grows in them."""

import pytest
from msgspec.structs import replace

from loggos.capacity.api.endpoints import PlanInputs
from loggos.capacity.api.forecasts import DAY_S
from loggos.capacity.planning.filling import OUTSIDE, Filling, node_fillings, volume_fillings, what_grows
from loggos.capacity.planning.plan import make_plan
from loggos.capacity.planning.report import answer
from loggos.capacity.planning.usage import Usage
from loggos.fleet.history.merge import Point
from loggos.fleet.history.parts import PART, read_parts
from loggos.fleet.history.series import Key
from loggos.fleet.runner.layout import Layout
from loggos.operations.checks.capacity import capacity_problems
from loggos.operations.checks.volumes import filling_problems
from tests.capacity.planning import months
from tests.capacity.planning.months import GIB
from tests.operations.problems.test_volumes import volume


def points(first, last, count=31):
    return [Point(60 * n, GIB * (first + (last - first) * n / (count - 1)), 0, 1, 60) for n in range(count)]


def half_hour(name="1", **series):
    recent = {Key("node", name, metric): points(*ends) for metric, ends in series.items()}
    return Usage(PlanInputs(1860, months.tables(), []), recent=recent)


def test_a_young_cluster_is_warned_four_hours_ahead():
    usage = half_hour(disk=(55, 60), disk_total=(100, 100))
    [found] = capacity_problems(usage, [], lambda filling: replace(filling, grows="topic orders"))
    assert found.what == "The disk of node 1 is forecast to be over 90% full in 3 hours"
    assert found.cause == (
        "it is 60% full, and has gained 10 GiB an hour over the last 30 minutes (with only 30 minutes of history, this may be "
        "part of a cycle); what grows is topic orders"
    )
    assert capacity_problems(half_hour(disk=(95, 95), disk_total=(100, 100)), [found]) == [found]
    assert not capacity_problems(half_hour(disk=(55, 60), disk_total=(100, 200)), [found]), "it was enlarged"


@pytest.mark.parametrize(("used", "totals"), [((55, 60), [60] * 8 + [100] * 23), ((60, 60), [105 - n / 6 for n in range(31)])])
def test_a_disk_that_changes_its_size_keeps_its_true_rate(used, totals):
    """The first was enlarged. The second is in a pool, whose other datasets take its free space."""
    usage = half_hour(disk=used)
    usage.recent[Key("node", "1", "disk_total")] = [Point(60 * n, GIB * each, 0, 1, 60) for n, each in enumerate(totals)]
    [found] = node_fillings(usage)
    assert found.is_urgent and found.growth.startswith("10 GiB an hour")


def test_minutes_of_history_prove_nothing():
    usage = half_hour(disk=(55, 55), disk_total=(100, 100))
    assert node_fillings(usage)[0].when == "not in sight"
    usage.recent = {key: series[:3] for key, series in usage.recent.items()}
    assert node_fillings(usage)[0].when.startswith("unknown")


@pytest.mark.parametrize(("tasks", "reserved", "warns"), [((1, 3), 3, False), ((1, 3), 7, True), ((2, 2), 3, True)])
def test_memory_runs_out_unless_the_limits_of_the_tasks_prevent_it(tasks, reserved, warns):
    usage = half_hour(memory=(3, 5), memory_total=(8, 8), task_memory=tasks, reserved_memory=(reserved, reserved))
    assert [each.subject for each in capacity_problems(usage, [])] == ["memory/1"] * warns


def by_minute(kind, percentages):
    """Return the usage of a node whose disk or memory has 100 GiB."""
    used = [Point(60 * minute, GIB * each, 0, 1, 60) for minute, each in enumerate(percentages)]
    recent = {Key("node", "1", kind): used, Key("node", "1", f"{kind}_total"): points(100, 100, len(used))}
    return Usage(PlanInputs(60 * len(used), months.tables(), []), recent=recent)


@pytest.mark.parametrize("quiet_minutes", [0, 600])
@pytest.mark.parametrize("start", [3, 10, 15])
def test_memory_that_warms_up_to_23_percent_in_26_minutes_is_no_trend(start, quiet_minutes):
    usage = by_minute("memory", [start] * quiet_minutes + [start + (23 - start) * minute / 26 for minute in range(27)])
    assert capacity_problems(usage, []) == []
    assert node_fillings(usage)[0].when == "not in sight"


def test_tasks_that_warm_up_are_no_trend_although_the_other_memory_drifts():
    usage = half_hour(memory=(3, 5.1), memory_total=(8, 8), task_memory=(1, 3), reserved_memory=(4, 4))
    assert capacity_problems(usage, []) == []


@pytest.mark.parametrize(("kind", "hours", "lead_minutes"), [("memory", 1, 30), ("memory", 4, 150), ("disk", 4, 200)])
def test_growth_that_lasts_is_reported_in_time_and_once(kind, hours, lead_minutes):
    minutes = 60 * hours
    percentages = [20 + 70 * minute / minutes for minute in range(minutes)]
    problems = []
    for now in range(minutes - lead_minutes, minutes, 30):
        problems = capacity_problems(by_minute(kind, percentages[:now]), problems)
        assert [each.subject for each in problems] == [f"{kind}/1"]


def test_half_an_hour_of_history_gives_no_forecast_for_tomorrow():
    assert node_fillings(half_hour(disk=(55, 55.7), disk_total=(100, 100)))[0].trend is None
    assert volume_fillings(half_hour("1/volume/db/0/data", part=(59.3, 60)), [volume(60)])[0].trend is None


@pytest.mark.parametrize(
    ("measured", "remedy"), [(volume(60), "apply a larger"), (volume(60, 0, 40), "enlarge"), (volume(60, 1000), "")]
)
def test_a_volume_is_reported_before_it_is_nearly_full(measured, remedy):
    trends = volume_fillings(half_hour("1/volume/db/0/data", part=(50, 60)), [measured])
    found = filling_problems([measured], [], trends)
    assert [each.remedy.startswith(remedy) and each.cause.endswith("full in 2 hours") for each in found] == [True] * bool(remedy)


@pytest.mark.parametrize(
    ("kind", "gains", "named"),
    [
        ("disk", {"1/topic/orders": 9, "1/topic/audit": 1, "2/topic/other": 50}, "topic orders (90% of the growth)"),
        ("disk", {"1/files/all": 10, "1/bucket/photos": 30}, "bucket photos (100% of the growth)"),
        ("disk", {"1/files/all": 10, "1/bucket/photos": 1}, "the stored files (100% of the growth)"),
        ("disk", {"1/volume/v": 6, "1/output/api": 3}, "volume v (60% of the growth) and the log of api (30% of the growth)"),
        ("disk", {"1/topic/orders": 1, "1/bucket/far": 9, "1/separate-volume/v": 9, "1/service/api": 9}, OUTSIDE["disk"]),
        ("memory", {"1/topic/orders": 50, "1/service/api": 8}, "service api (80% of the growth)"),
        ("memory", {"1/service/api": 1}, OUTSIDE["memory"]),
    ],
)
def test_what_grows_is_named(kind, gains, named):
    filling = Filling(kind, 1, "", 0, 0, 0, None)
    history = {Key("node", "1", kind): points(50, 60)}
    assert what_grows(filling, history) == "", "no parts were recorded"
    history |= {Key("node", name, PART): points(5, 5 + gain) for name, gain in {"1/log/node": 0, **gains}.items()}
    assert what_grows(filling, history) == named


def test_logs_and_volumes_are_measured(tmp_path):
    layout = Layout(tmp_path / "fleet")
    layout.volumes.mkdir(parents=True)
    for path in (
        tmp_path / "node.log.1",
        tmp_path / "journal" / "1",
        layout.output(7) / "stdout.0",
        layout.output(8) / "stdout.0",
    ):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("x" * 100)
    sizes = read_parts(tmp_path, layout, {"7": "api"}, {"db/0/data": 5})
    assert sizes.keys() == {"volume/db/0/data", "log/node", "log/replicated", "output/api", "output/(ended tasks)"}


@pytest.mark.slow
def test_the_plan_and_the_problem_see_growth_after_quiet_weeks():
    usage = months.usage(60, growth=0)
    key = Key("node", "2", "disk")
    usage.hourly[key] = [replace(point, mean=(30 + max(0, n / 6 - 200)) * GIB) for n, point in enumerate(usage.hourly[key])]
    [found] = capacity_problems(usage, [])
    plan = make_plan(usage, 30, 2)
    assert found.what.endswith("in 5 days") and found.what in answer(plan)
    assert plan.resources[-1].exhausted.expected_s <= plan.made_s + 5 * DAY_S
