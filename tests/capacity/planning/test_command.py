"""`loggos plan make --cluster` on real nodes."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec
import pytest

from loggos.capacity.api.endpoints import KeptForecast, Peak
from loggos.capacity.api.forecasts import FILE
from loggos.capacity.planning.usage import read_usage
from loggos.fleet.history.series import Key
from tests.capacity.planning.test_summary import WORDS_MAX
from tests.fleet.running import RunningFleet, service
from tests.waiting import wait_for

pytestmark = pytest.mark.process


def test_a_young_cluster_says_what_it_knows_and_keeps_forecasts(fleet: RunningFleet, tmp_path: Path) -> None:
    fleet.apply(service("planned", "sleep", "600", count=2))
    fleet.ready("planned", 2)
    wait_for(lambda: (found := read_usage(fleet.api)).hourly.get(Key("service", "planned", "cpu")) and not found.missing)
    page = tmp_path / "plan.html"
    done = fleet.cli("plan", "make", "--cluster", "--json", "--report", str(page), check=False)
    printed = fleet.cli("plan", "make", "--cluster", check=False).stdout
    fleet.stop("planned")
    assert "What to do" in printed and "`--report plan.html`" in printed and len(printed.split()) <= WORDS_MAX
    plan = json.loads(done.stdout)
    assert done.returncode == (0 if all(loss["fits"] for loss in plan["today"]) else 1)
    assert [loss["node"] for loss in plan["today"]] == [0, *plan["nodes"]]
    assert plan["no_forecast"] and plan["shortage"] is None and "There is no forecast" in page.read_text()

    assert fleet.call("plan.keep", peaks={"cpu": [Peak(7, 2, 1, 3)]}) is True
    copies = [path for node in fleet.cluster.nodes if (path := Path(node["data"], "agent", FILE)).exists()]
    assert msgspec.msgpack.decode(copies[0].read_bytes(), type=list[KeptForecast])[0].peaks == {"cpu": (Peak(7, 2, 1, 3),)}
    copies[0].unlink()
    wait_for(lambda: read_usage(fleet.api).inputs.forecasts, "the forecast from another node")
