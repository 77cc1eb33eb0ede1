"""Every way to take a backup reports the same outcome."""

import json

import pytest

from loggos.backups.capture.state_machine import BackupRow
from loggos.backups.records.schedule import HOUR_MS, Result, Step, recorded
from loggos.backups.records.schedule_health import BACKUP_METRICS, backup_problems, destinations, summarize
from loggos.backups.repository.outcome import Outcome
from tests.backups.test_schedule_plan import DAY_MS, EMPTY, START_MS, Timeline, kinds
from tests.fleet.running import running_fleet

LACKING = Outcome("1", 5, ("the backup has no current copy of a: down; retry", "the backup may lack the latest commits of b"))
FLEET = """
[service.store]
command = "sleep 3600"
code = false
cpu = 0.01
healthy_after = "0s"
volumes.data = {{ backup = "test -e {flag}" }}
"""


def test_a_schedule_keeps_the_outcome_of_its_last_backup():
    timeline = Timeline()
    timeline.run(HOUR_MS, backup=Result(name="1", size=5, warning=LACKING.warning))
    assert timeline.status.outcome == LACKING
    assert summarize(timeline.schedule, timeline.status, timeline.now_ms).warnings == LACKING.warnings
    timeline.run(DAY_MS)
    assert timeline.status.outcome.is_complete and timeline.status.incomplete == ("1",)


def test_an_incomplete_backup_by_hand_is_a_problem_until_a_complete_one():
    rows = [BackupRow("1", "/b", START_MS, is_complete=True)]
    status = EMPTY
    for step, result, expected in (
        (Step.BACKUP, Result(name="1", warning=LACKING.warning), ["backup_incomplete"]),
        (Step.VERIFY, Result(), ["backup_incomplete"]),
        (Step.BACKUP, Result(), []),
    ):
        status = recorded(status, step, result, START_MS)
        assert kinds(backup_problems(destinations(rows, [], [status]), START_MS)) == expected


def test_the_problem_of_a_scheduled_backup_stays_true_after_a_backup_by_hand():
    timeline = Timeline()
    timeline.run(HOUR_MS, backup=Result(name="1", warning=LACKING.warning))
    for warning, expected in ((LACKING.warning, "The last backup to"), ("", "The last scheduled backup to")):
        timeline.status = recorded(timeline.status, Step.BACKUP, Result(name="2", warning=warning), timeline.now_ms)
        (problem,) = timeline.problems()
        assert problem.what.startswith(expected)


def test_the_metric_of_the_last_success_skips_an_incomplete_backup():
    """https://github.com/creativeprojects/resticprofile/issues/88"""
    (metric,) = (each for each in BACKUP_METRICS if each.name == "loggos_backup_last_success_timestamp_seconds")
    whole = BackupRow("0", "/b", START_MS - DAY_MS, is_complete=True)
    lacking = BackupRow("1", "/b", START_MS, is_complete=True)
    status = recorded(EMPTY, Step.BACKUP, Result(name="1", warning=LACKING.warning), START_MS)
    assert metric.read(destinations([whole, lacking], [], [status])) == {"/b": whole.began_wall_ms / 1000}
    assert metric.read(destinations([lacking], [], [status])) == {"/b": 0}


@pytest.mark.process
def test_every_command_reports_an_incomplete_backup_alike(tmp_path):
    url = str(tmp_path / "backups")
    (tmp_path / "fleet.toml").write_text(FLEET.format(flag=tmp_path / "works"))
    with running_fleet(1, secure=True) as fleet:
        fleet.cli("fleet", "apply", "--detach", cwd=tmp_path)
        fleet.ready("store")
        by_hand = fleet.cli("backup", url, "--unencrypted", "--json", check=False)
        [warning] = json.loads(by_hand.stdout)["warnings"]
        assert "backup_incomplete" in fleet.cli("status", "--json", check=False).stdout
        first = fleet.cli("backup", "schedule", url, "--unencrypted", "--every=1d", check=False)
        assert "is stored, but incomplete" in first.stdout
        requested = fleet.cli("backup", "schedule", "run", "--json", check=False)
        assert json.loads(requested.stdout)["schedules"][0]["warnings"] == [warning]
        for done in (by_hand, first, requested):
            assert (done.returncode, done.stderr.splitlines()[-1]) == (1, f"loggos: {warning}")
        (tmp_path / "works").touch()
        assert "is complete" in fleet.cli("backup", "schedule", "run").stdout
