"""Advice on `cpu` and `memory` does no harm: what it needs before it lowers, leaks, and what `apply` accepts."""

import json
import math
import random
import re
import tomllib
from pathlib import Path

import pytest
from msgspec.structs import replace

from loggos.capacity.planning.sizing import Setting, sizing_of
from loggos.capacity.planning.sizing_history import code_since_s
from loggos.fleet.api.admission import impossible_resources
from loggos.fleet.api.views import ChangeView, Difference, RevisionDetails
from loggos.fleet.fleet_file.reader import parse_fleet_file
from loggos.fleet.history.merge import Point
from loggos.fleet.history.sampler import Readings, Sampler
from loggos.fleet.history.series import Key
from loggos.fleet.rules.validation import spec_problem
from loggos.fleet.runner.interface import Usage
from loggos.fleet.state.table_rows import FleetNode, NodeOffer, Task, TaskState
from loggos.operations.checks.limits import leak_problem

MIB = 1 << 20
HOUR_S = 3_600
DAY_S = 24 * HOUR_S


def spec_of(table="service", **keys):
    keys = {"memory": "1024MiB", **({} if table == "postgres" else {"command": "run"}), **keys}
    lines = [f"{key} = {value if key == 'autoscale' else json.dumps(value)}" for key, value in keys.items()]
    return parse_fleet_file("\n".join([f"[{table}.it]", *lines]), Path("fleet.toml")).specs[0]


def points(values, step_s=300, unit=MIB):
    return [Point(time_s, value * unit, value * unit, 1, step_s) for time_s, value in values]


def history(mib_at, hours, step_s=300, when=lambda _: True):
    """Return the series of a replica whose memory is a function of the hour, with 1 % of noise."""
    noise = random.Random(1)
    times = [time_s for time_s in range(0, round(hours * HOUR_S), step_s) if when(time_s / HOUR_S)]
    memory = points([(time_s, mib_at(time_s / HOUR_S) * noise.uniform(0.99, 1.01)) for time_s in times], step_s)
    ceiling = max(point.max for point in memory)
    return {"replica_memory": memory, "replica_peak": points([(time_s, ceiling) for time_s in times], step_s, 1)}


def advised_mib(series, spec=None, **setting):
    return sizing_of(spec or spec_of(), series, 300, (), Setting(**setting)).recommended_memory_mib


def test_lowering_needs_a_whole_day_of_the_present_code_and_of_the_kernels_peak():
    flat = history(lambda _: 100, 30)
    assert advised_mib(flat) == 160
    assert advised_mib(flat, code_since_s=7 * HOUR_S) == 1024
    assert advised_mib({"replica_memory": flat["replica_memory"]}) == 1024
    assert advised_mib(history(lambda _: 100, 72, when=lambda hour: hour % 24 < 12)) == 1024
    assert advised_mib(history(lambda _: 100, 48, when=lambda hour: hour % 1 < 0.2)) == 1024


def test_a_peak_that_is_not_certain_raises_nothing_but_stops_lowering():
    flat = history(lambda _: 100, 30)
    for ceiling_mib, expected_mib, shown_mib in (300, 416, 300), (950, 1024, 950), (1024, 1024, 101):
        found = sizing_of(spec_of(), flat | {"replica_peak": [*flat["replica_peak"], *points([(30 * HOUR_S, ceiling_mib)])]}, 300)
        assert (found.recommended_memory_mib, found.peak_memory_mib) == (expected_mib, shown_mib)


def test_a_spike_is_recorded_once_and_its_ceiling_for_as_long_as_the_replica_lives():
    sampler = Sampler(1, 10)
    tasks = [(Task(1, "it", 1, 1, TaskState.RUNNING, node=1), spec_of())]
    recorded = []
    for at_s, (peak, ceiling) in enumerate([(0, 0), (0, 0), (90, 95), (90, 95), (0, None)]):
        usage = Usage(1, 0, 10, held_bytes=10, peak_bytes=peak, ceiling_bytes=ceiling)
        values = sampler.sample(Readings(at_s, None, tasks, [usage], {})).values
        recorded.append([values.get(Key("service", "it", metric)) for metric in ("replica_memory", "replica_peak")])
    assert recorded[1:] == [[10, None], [90, 95], [10, 95], [10, 1024 * MIB]]


def test_a_scheduled_task_is_lowered_after_runs_at_every_hour_of_its_schedule():
    def runs(schedule, hours, when):
        return advised_mib(history(lambda _: 100, hours, when=when), spec_of("task", cron=schedule))

    assert runs("0 3 * * *", 48, lambda hour: hour % 24 == 3) == 1024
    assert runs("0 3 * * *", 72, lambda hour: hour % 24 == 3) == 160
    assert runs("0 * * * *", 26, lambda hour: hour % 1 == 0) == 160
    assert runs("0 * * * *", 26, lambda hour: hour in (0, 1, 25)) == 1024


def test_only_another_program_starts_the_day_again():
    def revision(number, *settings):
        return RevisionDetails(number, "", 1000 * number, False, number - 1, tuple(Difference(each, "", "") for each in settings))

    revisions = [revision(1), revision(2, "variable WORKERS"), revision(3, "resources", "replicas")]
    assert code_since_s(revisions, [ChangeView(3000, "release 3 gives it revision 3", "", {})]) == 2
    assert code_since_s(revisions, [ChangeView(9000, "reverted from revision 3 to 1", "", {})]) == 9


@pytest.mark.parametrize(("mib_per_hour", "hours", "step_s"), [(6000, 0.03, 5), (600, 1, 10), (40, 12, 300), (3, 96, 300)])
def test_a_leak_is_named_with_the_time_until_the_kill(mib_per_hour, hours, step_s):
    found = sizing_of(spec_of(), history(lambda hour: 300 + mib_per_hour * hour, hours, step_s), step_s)
    assert found.leak.kill_in_s == pytest.approx((724 / mib_per_hour - hours) * HOUR_S, rel=0.25)
    assert found.recommended_memory_mib == 1024 and found.advice.startswith("Look for a leak")


@pytest.mark.parametrize("hours", [20.2, 21, 24, 29])
def test_a_sawtooth_of_kills_is_a_leak_and_gets_no_more_memory(hours):
    series = history(lambda hour: 124 + 90 * (hour % 10), hours)
    series["oom_kills"] = points([(10 * HOUR_S, 0.2), (20 * HOUR_S, 0.2)], unit=1)
    found = sizing_of(spec_of(), series, 300)
    assert found.leak.kill_in_s == pytest.approx((30 - hours) * HOUR_S, rel=0.25) and found.leak.is_near
    assert found.recommended_memory_mib == 1024
    assert "MiB an hour" in leak_problem("it", found.leak).cause


def test_a_leak_that_restarts_keep_below_the_limit_is_no_problem():
    series = history(lambda hour: 100 + 30 * (hour % 24), 68) | {"restarts": points([(DAY_S, 1), (2 * DAY_S, 1)], unit=1)}
    assert not sizing_of(spec_of(), series, 300).leak.is_near


@pytest.mark.parametrize(
    ("mib_at", "first_hour"),
    [
        (lambda hour: 700 - 600 * math.exp(-hour / 2), 4),
        (lambda hour: 500 + 200 * math.sin(hour / 24 * math.tau), 30),
        (lambda hour: 800 + hour / 2, 1),
        (lambda hour: 200 + 500 * (hour > 20), 1),
        (lambda hour: 200 + 100 * (hour % 3), 10),
    ],
    ids=["a cache warms up", "a daily cycle", "a drift", "a step", "garbage is collected"],
)
def test_other_growth_is_no_leak(mib_at, first_hour):
    assert [hours for hours in range(first_hour, 80, 3) if sizing_of(spec_of(), history(mib_at, hours), 300).leak] == []


@pytest.mark.parametrize("top_mib", [400, 700])
def test_a_cache_that_is_still_warming_up_is_no_problem(top_mib):
    for minutes in range(10, 90, 5):
        leak = sizing_of(spec_of(), history(lambda hour: top_mib - (top_mib - 100) * math.exp(-hour), minutes / 60, 10), 10).leak
        assert leak is None or not leak.is_near, minutes


def test_slow_growth_under_a_large_limit_is_not_lowered():
    assert advised_mib(history(lambda hour: 100 + hour / 4, 96), spec_of(memory="16GiB")) == 16_384


def test_a_database_keeps_its_cache_and_is_raised_with_its_buffers():
    database = spec_of("postgres")
    assert advised_mib(history(lambda _: 200, 48), database) == 1024
    assert sizing_of(database, history(lambda hour: 200 + 100 * hour, 2.5), 300).leak is None
    mib = advised_mib(history(lambda _: 900, 1), database)
    assert 900 + mib / 4 < 0.8 * mib and advised_mib(history(lambda _: 900, 1), spec_of("postgres", memory=f"{mib}MiB")) == mib


def test_apply_accepts_every_advice():
    changed = 0
    for seed in range(400):
        draw = random.Random(seed)
        table = draw.choice(["service", "task", "postgres"])
        keys = {"cpu": draw.choice([0.01, 0.33, 1]), "memory": f"{draw.choice([384, 500, 1000])}MiB"}
        if draw.random() < 0.5:
            keys["cpu_limit"] = round(keys["cpu"] + draw.choice([0, 0.07, 3]), 3)
        if table == "service" and draw.random() < 0.5:
            keys["autoscale"] = f"{{ cpu = {draw.choice([0.2, 64])}, max = 3 }}"
        sizes = [(1_010, 1_000), (draw.randint(1, 8_000), draw.randint(1, 900)), (draw.randint(1, 900), draw.randint(1, 4_000))]
        nodes = [FleetNode(node, 1, NodeOffer("host", *size)) for node, size in enumerate(sizes, 1)]
        spec = spec_of(table, **keys)
        hours = range(0, 26 * HOUR_S, HOUR_S)
        use = {"replica_memory": draw.choice([1, 100, spec.resources.memory_mib]) * MIB, "replica_cpu": draw.choice([0, 0.5, 9])}
        use |= {"replica_peak": use["replica_memory"]} | ({"oom_kills": 1} if draw.random() < 0.3 else {})
        series = {metric: points([(time_s, value) for time_s in hours], HOUR_S, 1) for metric, value in use.items()}
        advice = sizing_of(spec, series, HOUR_S, (), Setting(nodes=nodes)).advice
        changes = tomllib.loads("\n".join(re.findall(r"`(\w+ = [^`]+)`", advice)))
        advised = spec_of(table, **keys | changes)
        assert not spec_problem(advised) and not impossible_resources([advised], nodes), (seed, advice)
        changed += bool(changes)
    assert changed > 200


@pytest.mark.parametrize("command", ["redis-server --maxmemory 800mb", "java -Xmx800m -jar a.jar", "GOMEMLIMIT=800MiB ./server"])
def test_a_program_with_its_own_limit_is_not_lowered_below_it(command):
    """As in https://github.com/sourcegraph/deploy-sourcegraph/pull/2898, where Redis was killed before it evicted."""
    found = sizing_of(spec_of(command=command), history(lambda _: 100, 30), 300)
    assert found.recommended_memory_mib == 1024 and "its own limit" in found.advice


def test_a_variable_can_set_a_program_s_own_limit():
    spec = replace(spec_of(), environment=(("NODE_OPTIONS", "--max-old-space-size=800"),))
    assert advised_mib(history(lambda _: 100, 30), spec) == 1024


@pytest.mark.parametrize("table", ["service", "task"])
def test_a_program_that_is_killed_before_any_sample_gets_more_memory_once(table):
    """As in https://github.com/kubernetes/autoscaler/issues/1574 and 6236 (no advice), and 9521 (advice that feeds itself)."""
    spec = spec_of(table, memory="100MiB")
    sampler = Sampler(1, 10)
    series = {}
    for number in range(30):
        usage = Usage(number, 0, 0, oom_kills=1, run_ms=200 * (table == "task"))
        tasks = [(Task(number, "it", 1, 1, TaskState.RUNNING, node=1), spec)]
        for key, value in sampler.sample(Readings(10 * number, None, tasks, [usage], {})).values.items():
            series.setdefault(key.metric, []).append(Point(10 * number, value, value, 1, 10))
    assert advised_mib(series, spec) == advised_mib(series, spec_of(table, memory="224MiB")) == 224


def test_only_use_that_lasts_raises_the_cpu():
    def advised_milli(spec, *cores):
        return sizing_of(spec, {"replica_cpu": points(enumerate(cores), 1, 1)}, 1).recommended_cpu_milli

    assert advised_milli(spec_of(), 0.9, 0.9, 0.5, *[0.01] * 9) == 100
    assert advised_milli(spec_of(), *[0.5] * 6) == advised_milli(spec_of("task"), 0.5) == 650
    assert advised_milli(replace(spec_of("task"), name="shop.release", application="shop"), 0.5) == 100
