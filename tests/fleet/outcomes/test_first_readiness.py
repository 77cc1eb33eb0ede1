"""From when a replica's files count as data."""

import time
from types import SimpleNamespace

import pytest

from loggos.fleet.outcomes.first_readiness import FirstReadiness
from loggos.fleet.state.table_rows import Task
from tests.fleet.machine.world import service

HOUR_S = 3_600
SPEC = service("web")


def agent_with(*tasks):
    machine = SimpleNamespace(tasks_on=lambda _: tasks, spec_of=lambda _: SPEC)
    return SimpleNamespace(machine=machine, config=SimpleNamespace(id=1), on_change=[])


def replica(number, *, is_ready, age_s=0):
    return Task(number, "web", 1, 1, is_ready=is_ready, started_wall_ms=int((time.time() - age_s) * 1000))


def test_the_moment_outlasts_the_agent_and_the_readiness_but_not_the_replica(tmp_path):
    ready = replica(1, is_ready=True)
    assert FirstReadiness(agent_with(ready), tmp_path, lambda _: HOUR_S).since_s(ready) >= HOUR_S
    crashed = replica(1, is_ready=False)
    assert FirstReadiness(agent_with(crashed), tmp_path, lambda _: 0).since_s(crashed) >= HOUR_S
    successor = replica(2, is_ready=False)
    assert FirstReadiness(agent_with(successor), tmp_path, lambda _: 0).since_s(successor) is None
    assert not list(tmp_path.iterdir())


def test_a_replica_from_before_the_records_counts_from_its_start_timeout(tmp_path):
    old = replica(1, is_ready=True, age_s=24 * HOUR_S)
    since_s = FirstReadiness(agent_with(old), tmp_path, lambda _: 0).since_s(old)
    assert since_s == pytest.approx(24 * HOUR_S - SPEC.timing.start_ms / 1000, abs=HOUR_S)
