"""Every change among 1, 2 and 3 replicas, and the volumes that a smaller database leaves behind."""

import time

import psutil
import pytest

from tests.databases.postgres.failovers import suspended
from tests.databases.postgres.kit import apply, needs_postgres
from tests.databases.postgres.test_recovery import ROWS, Primary, explained, flush, logs, lose_volumes
from tests.fleet.running import running_fleet
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.timeout(1_800), needs_postgres]


def resize(fleet, folder, replicas):
    """Return the primary once the database has this size, and its commits need a standby exactly if it has one."""
    apply(fleet, folder, f"[postgres.db]\nreplicas = {replicas}")
    wait_for(lambda: sum(task["state"] != "ended" for task in fleet.tasks("db")) == replicas, "the surplus replicas' end")
    primary = Primary(fleet, "db")
    wait_for(lambda: primary.server.api("/config")["synchronous_mode_strict"] == (replicas > 1), poll_s=0.5)
    wait_for(lambda: ("replica" in standby_names(primary)) if replicas > 1 else not standby_names(primary), poll_s=0.5)
    wait_for(lambda: "db: ready" in fleet.cli("db", "show", "db").stdout, poll_s=1)
    return primary


def standby_names(primary):
    return primary.sql("SHOW synchronous_standby_names")


def check_that_commits_wait_for_the_standby(fleet, primary):
    (standby,) = (task for task in fleet.ready("db", 2) if task["id"] != primary.task)
    with suspended(psutil.Process(standby["pid"]).parent().children(recursive=True)):
        wait_for(lambda: "replica" not in standby_names(primary), poll_s=0.5)
        for _ in range(10):  # an instance and an agent each check once a second
            assert standby_names(primary) == "*"
            time.sleep(0.5)


def test_a_database_grows_and_shrinks(tmp_path):
    with explained(running_fleet(3)) as fleet:
        first = resize(fleet, tmp_path, 1)
        primary = resize(fleet, tmp_path, 2)
        assert primary.task == first.task  # so it was launched as the only replica
        check_that_commits_wait_for_the_standby(fleet, primary)
        for row, replicas in enumerate((3, 2, 1, 3, 1)):
            if replicas == 1 and primary.instance.replica == 0:  # The primary is then among the replicas that stop.
                fleet.cli("db", "switchover", "db")
            primary = resize(fleet, tmp_path, replicas)
            primary.insert(row)
        assert primary.sql(ROWS) == "01234"

        flush(fleet)
        lose_volumes(fleet, "db/0")
        recovered = Primary(fleet, "db", after=primary.task)
        recovered.insert(5)
        assert (recovered.generation, recovered.sql(ROWS)) == (2, "012345")
        (tmp_path / "fleet.toml").write_text("[postgres.db]\nreplicas = 2")
        fleet.cli("fleet", "apply", "--detach", cwd=tmp_path)
        wait_for(lambda: "`loggos volume rm db/1 --start-empty`" in logs(fleet, "db"), poll_s=1)
        lose_volumes(fleet, "db/1")
        resize(fleet, tmp_path, 2).insert(6)
