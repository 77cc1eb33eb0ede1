"""The autoscaler's decisions."""

import random

import pytest
from msgspec.structs import replace

from loggos.capacity.autoscaling.decisions import Demand, Measurements, ScalingWindow, demand_of
from loggos.fleet.history.series import Key, Sample
from loggos.fleet.specs.workloads import Autoscale, Signal
from loggos.fleet.state.table_rows import RolloutState, Task, TaskState, Workload

CPU = Autoscale(Signal.CPU, 500, 1, 10)


def measured(samples, agents, brokers):
    return Measurements(samples, agents, brokers, {})


class Service:
    """A service that is checked every 10 s."""

    def __init__(self, replicas):
        self.workload = Workload("api", 1, 7, replicas, RolloutState.DONE)
        self.window = ScalingWindow()
        self.now_s = 0
        self.commands = []

    def run(self, *demands, is_lower_bound=False):
        """Return the count after each demand."""
        counts = []
        for demand in demands:
            self.now_s += 10
            known = None if demand is None else Demand(demand, is_lower_bound)
            if command := self.window.decide(self.workload, CPU, known, self.now_s):
                self.commands.append(command)
                self.workload = replace(self.workload, replicas=command.replicas)
            counts.append(self.workload.replicas)
        return counts


def test_the_count_rises_at_once_and_falls_to_the_maximum_of_five_minutes():
    service = Service(1)
    assert service.run(1_000, 2_001, 99_000) == [2, 5, 10]
    assert service.run(1_500, *[0] * 32) == [10] * 30 + [3, 1, 1]
    assert dict(service.commands[1].inputs) == {
        "signal": "cpu",
        "demand": "2.001",
        "target": "0.5",
        "needed": "5",
        "range": "1 to 10",
    }
    assert (service.commands[-1].term, dict(service.commands[-2].inputs)["highest"]) == (7, "3 in 300 s")


def test_a_new_scheduling_agent_scales_down_only_after_a_whole_window():
    assert Service(6).run(*[0] * 32) == [6] * 31 + [1]


def test_a_count_that_was_raised_by_hand_holds_for_a_window():
    service = Service(1)
    service.run(*[0] * 40)
    service.workload = replace(service.workload, replicas=4)
    assert service.run(*[0] * 32) == [4] * 31 + [1]


@pytest.mark.parametrize("rollout", [RolloutState.ROLLING, RolloutState.REVERTING])
def test_nothing_is_scaled_during_a_rollout(rollout):
    """The old and the new replicas together look like demand (kubernetes#72775)."""
    service = Service(3)
    service.workload = replace(service.workload, rollout=rollout)
    assert set(service.run(9_000, *[0] * 40)) == {3}
    service.workload = replace(service.workload, rollout=RolloutState.DONE)
    assert service.run(*[0] * 31) == [3] * 30 + [1]


def test_missing_data_is_not_idleness():
    """A gap in the measurements must not scale a service down (kubernetes#72775)."""
    service = Service(3)
    assert set(service.run(*[0] * 20, *[None] * 40, *[0] * 30)) == {3}


def test_replicas_that_fail_their_health_checks_let_the_count_rise_but_not_fall():
    """Overload made replicas unready, and the autoscaler no longer saw their load (kubernetes#64088)."""
    service = Service(4)
    assert set(service.run(*[1_000] * 40, is_lower_bound=True)) == {4}
    assert service.run(3_000, is_lower_bound=True) == [6]


def test_steady_load_with_noise_causes_no_reversal():
    rng = random.Random(1)
    counts = Service(1).run(*[rng.gauss(2_000, 100) for _ in range(2_000)])
    assert counts == sorted(counts) and counts[-1] == 5


def test_the_demand_is_a_total_and_needs_every_serving_replica():
    """An average per replica falls when idle replicas are added, and hides what the others bear (ray#18925)."""
    tasks = [Task(task, "api", 1, 1, TaskState.RUNNING, node=task, is_ready=task < 3) for task in (1, 2, 3)]
    samples = {1: Sample({}, serving_cpu={1: 0.75}), 2: Sample({}, serving_cpu={2: 0.25})}
    assert demand_of("api", CPU, tasks[:2], measured(samples, [1, 2, 3], [])) == Demand(1_000)
    assert demand_of("api", CPU, tasks, measured(samples, [1, 2, 3], [])) == Demand(1_000, True)
    assert demand_of("api", CPU, tasks[:2], measured({1: samples[1], 2: Sample({})}, [1, 2], [])) == Demand(750, True)
    assert "node 1 are missing" in demand_of("api", CPU, tasks, measured({}, [1], [])).reason
    assert "no replica is ready" in demand_of("api", CPU, tasks[2:], measured(samples, [1, 2], [])).reason


def test_requests_and_lag_are_sums_over_the_live_nodes():
    values = {Key("service", "api", "in_flight"): 2.5, Key("group", "workers", "lag"): 100}
    samples = {1: Sample(values, has_lag=True), 2: Sample(values, has_lag=True), 3: Sample({})}
    requests = Autoscale(Signal.REQUESTS, 1, 1, 9)
    lag = Autoscale(Signal.LAG, 1, 1, 9, "workers")
    assert demand_of("api", requests, [], measured(samples, [1, 2, 3], [])) == Demand(5)
    assert "node 4 are missing" in demand_of("api", requests, [], measured(samples, [1, 2, 3, 4], [])).gap.reason
    assert "no proxy" in demand_of("unrouted", requests, [], measured(samples, [1, 2, 3], [])).reason
    assert demand_of("api", lag, [], measured(samples, [], [1, 2])) == Demand(200)
    assert "node 3 cannot tell" in demand_of("api", lag, [], measured(samples, [], [1, 2, 3])).gap.reason
    assert "no committed offset" in demand_of("api", replace(lag, group="typo"), [], measured(samples, [], [1, 2])).reason
    assert "runs no agent" in demand_of("api", lag, [], measured(samples, [], [1, 4])).gap.reason


@pytest.mark.parametrize("signal", Signal)
def test_a_missing_sample_leaves_a_lower_bound(signal):
    """One pod without metrics kept 69 others from being scaled (kubernetes#30471)."""
    tasks = [Task(task, "api", 1, 1, TaskState.RUNNING, node=task, is_ready=True) for task in (1, 2)]
    values = {Key("service", "api", "in_flight"): 2_000, Key("group", "workers", "lag"): 2_000}
    rule = Autoscale(signal, 500, 1, 9, "workers")
    sample = Sample(values, serving_cpu={1: 2.0}, has_lag=True, backlogs={"near": {"celery": 2_000}})
    demand = demand_of("api", rule, tasks, measured({1: sample}, [1, 2], [1, 2]), redis=["near", "far"])
    assert (demand.total, demand.is_lower_bound) == (2_000, True) and "node 2 are missing" in demand.gap.reason
    command = ScalingWindow().decide(Workload("api", 1, 7, 2, RolloutState.DONE), rule, demand, 0)
    assert command.replicas == 4 and dict(command.inputs)["demand"].startswith("at least 2")
    assert "node 1 are missing" in demand_of("api", rule, tasks, measured({}, [1, 2], [1, 2]), redis=["near"]).reason
