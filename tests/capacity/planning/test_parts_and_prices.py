"""Real nodes record what is on their disks, and the plan shows the time until full and the costs."""

import json

import pytest

from loggos.fleet.history.parts import PART
from loggos.fleet.specs.workloads import VolumeSpec
from tests.fleet.running import running_fleet, service
from tests.waiting import wait_for


@pytest.mark.process
def test_the_parts_are_recorded_and_the_plan_has_costs():
    with running_fleet(1, secure=True) as fleet:
        fleet.apply(service("diary", "sh", "-c", "echo hello; exec sleep 600", volumes=(VolumeSpec("data"),)))
        fleet.cli("topic", "create", "orders")
        fleet.cli("topic", "send", "orders", input="one\n")
        fleet.cli("fs", "mkdir", "/photos")
        fleet.cli("fs", "put", "-", "/photos/cat", input="x" * 1000)
        fleet.ready("diary")
        wanted = {
            "1/topic/orders",
            "1/bucket/photos",
            "1/files/all",
            "1/volume/diary/0/data",
            "1/output/diary",
            "1/log/replicated",
        }

        def recorded():
            series = fleet.call("history.query", scope="node", metrics=[PART], since_s=60)["series"]
            return {each["name"] for each in series if each["points"][-1]["max"] or "volume" in each["name"]}

        wait_for(lambda: wanted <= recorded(), "the parts")
        assert list(fleet.call("history.current")["values"]["node"]) == ["1"]
        plan = json.loads(fleet.cli("plan", "make", "--cluster", "--price", "1=40", "--json", check=False).stdout)
        assert {each["kind"] for each in plan["until_full"]} >= {"disk", "volume"}
        [diary] = plan["spending"]["applications"]
        assert diary["application"] == "diary" and diary["cost"] + plan["spending"]["idle"] == pytest.approx(40)
        assert "no node 2" in fleet.cli("plan", "make", "--cluster", "--price", "2=40", check=False).stderr
