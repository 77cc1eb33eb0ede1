"""A real node with a volume is drained, goes down, and is removed."""

import json

import pytest

from loggos.fleet.specs.workloads import VolumeSpec
from tests.fleet.running import running_fleet, service
from tests.waiting import wait_for

pytestmark = pytest.mark.full


def test_a_node_leaves_with_its_volume_only_when_asked():
    with running_fleet(3, secure=True) as fleet:
        fleet.apply(service("store", "sleep", "600", timing={"lease_ms": 1_000}, volumes=(VolumeSpec("data"),)))
        (task,) = fleet.ready("store")
        node = str(task["node"])
        remove = ("members", "remove", node, "--yes", "--reduce-replication")
        assert "would lose the volume store/0/data" in fleet.cli(*remove, check=False).stderr
        assert "volumes do not move" in fleet.cli("members", "drain", node, "--reduce-replication").stderr
        assert fleet.ready("store") == [task]

        fleet.cluster.faults.kill(task["node"])
        wait_for(lambda: fleet.tasks("store", "unknown"), "the node's silence")
        assert f"Replica 0 waits for node {node}" in fleet.cli("fleet", "why", "store").stdout
        wait_for(lambda: "last copy of the volume store/0/data" in fleet.cli("members", "replace", node, check=False).stderr)
        assert f"volume rm --node {node}" in fleet.cli(*remove, "--accept-loss").stderr
        wait_for(lambda: any("was lost" in each["reason"] for each in fleet.tasks("store", "pending")), "the reason")
        removed = json.loads(fleet.cli("volume", "rm", "--node", node, "--start-empty", "--yes", "--json").stdout)["removed"]
        assert [each["state"] for each in removed] == ["lost"]
        assert fleet.ready("store")[0]["node"] != task["node"]
