"""A plan from real nodes into whose histories a month has been written."""

from __future__ import annotations

import json
import time
from contextlib import closing
from pathlib import Path

import pytest

from loggos.capacity.api.forecasts import DAY_S
from loggos.capacity.planning.usage import HOUR_S, read_usage
from loggos.fleet.history.recorder import FILE
from loggos.fleet.history.series import Key, Sample
from loggos.fleet.history.store import HistoryStore
from loggos.fleet.specs.workloads import Autoscale, Signal
from tests.fleet.running import running_fleet, service
from tests.waiting import wait_for


@pytest.mark.full
def test_growth_is_forecast_and_the_forecast_outlives_a_node() -> None:
    with running_fleet(3) as fleet:
        nodes = fleet.cluster.nodes
        fleet.cluster.faults.kill(1, 2, 3)
        first_s = (int(time.time()) // DAY_S - 30) * DAY_S
        for node in nodes:
            path = Path(node["data"], "agent", FILE)
            for old in path.parent.glob(f"{FILE}*"):
                old.unlink()
            with closing(HistoryStore(path, HOUR_S)) as store:
                for hour in range(30 * 24):
                    cores = 0.2 + hour / 2000 + hour * 7919 % 13 / 1000
                    values = {Key("node", str(node["id"]), "task_cpu"): cores, Key("service", "api", "cpu"): cores}
                    store.add(first_s + hour * HOUR_S, Sample(values))
        fleet.cluster.faults.heal()
        fleet.apply(service("api", "sleep", "600", count=2, autoscale=Autoscale(Signal.CPU, 100, 2, 60)))
        fleet.ready("api", 2)
        wait_for(lambda: len((found := read_usage(fleet.api)).inputs.tables.nodes) == 3 and not found.missing)
        done = fleet.cli("plan", "make", "--cluster", fleet.hosts, "--json", check=False)
        plan = json.loads(done.stdout)  # whether the 18 replicas of the busiest hour fit depends on the machine's memory
        assert done.returncode == (0 if all(loss["fits"] for loss in plan["today"]) else 1)
        assert plan["history_days"] == 30 and plan["services"][0]["future_replicas"] > 25
        assert "The cluster keeps this forecast" in plan["notes"][-1]

        fleet.cluster.faults.kill_host(1)
        assert wait_for(lambda: read_usage(fleet.api).inputs.forecasts)[0].peaks["cpu"][-1].days == 60
        said = " ".join(fleet.cli("plan", "make", "--cluster", fleet.hosts, check=False).stdout.split())
        assert "There is no forecast: the history lacks the share of node 1" in said
