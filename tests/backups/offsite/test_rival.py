"""What follows when another cluster has taken the newest backup in a schedule's store."""

import msgspec
import pytest
from msgspec.structs import replace

from loggos.backups.capture.state_machine import BackupRow
from loggos.backups.offsite import steps
from loggos.backups.offsite.duty import merged
from loggos.backups.offsite.endpoints import Survey
from loggos.backups.offsite.job import Job
from loggos.backups.offsite.status import Progress, Task, problems
from loggos.backups.records.schedule import Access, Failure, Schedule
from loggos.backups.repository.repository import Repository
from loggos.client.admin_api import AdminClient, AdminError
from tests.backups.test_repository import NAMES, add_backup

OWN = NAMES[0]
RIVAL = NAMES[1]
REFUSAL = "another backup is running"
REMEDY = "if that cluster still runs, stop it or remove its schedule"


class Cluster(AdminClient):
    """A cluster without databases, which has taken the first of the two backups in its store, and refuses to begin another."""

    def __init__(self, location):
        super().__init__(["node:8080"])
        self.location = location
        self.survey = Survey([], [BackupRow(OWN, location, 0, is_complete=True)], hosts=("127.0.0.1:2181",))  # never used
        self.progress = Progress()

    def at(self, consoles):
        return self

    def call(self, route, /, **arguments):
        if route == "settings/list":
            return []
        if route != "backup/survey":
            raise AdminError(REFUSAL, 409)
        return msgspec.to_builtins(self.survey)

    def run(self, task, **fields):
        job = Job(task, Schedule(location=self.location), Access(self.location), self.progress, {}, (), None, "", "", **fields)
        report = steps.carry_out(job, self)
        self.progress = merged(self.progress, task, report)
        return report

    def remedies(self):
        return [each.remedy for each in problems(self.survey, self.progress, self.location, 0)]


@pytest.fixture
def cluster(tmp_path):
    for name in OWN, RIVAL:
        add_backup(Repository(str(tmp_path)), name, b"data")
    return Cluster(str(tmp_path))


@pytest.mark.parametrize("task", [Task.SHIP, Task.INTERIM])
def test_either_task_finds_the_rival_and_leads_to_its_remedy(cluster, task):
    report = cluster.run(task)
    assert bool(report.error) == (task is Task.INTERIM), "only the interim backup fails"
    assert RIVAL in cluster.progress.rival
    [remedy] = cluster.remedies()
    assert remedy.startswith(REMEDY)


def test_shipping_that_has_not_checked_the_store_leaves_the_rival(cluster):
    cluster.run(Task.INTERIM)
    assert not cluster.run(Task.SHIP, checks_store=False).error
    assert RIVAL in cluster.progress.rival


def test_a_rival_that_is_gone_hides_no_later_failure(cluster):
    cluster.run(Task.INTERIM)
    Repository(cluster.location).remove(f"backups/{RIVAL}.json")
    assert cluster.run(Task.INTERIM).error == REFUSAL
    assert not cluster.progress.rival


def test_the_words_of_a_failure_do_not_choose_the_remedy(cluster):
    failure = Failure("cannot write to /mnt/another cluster", 0, 0, node=2)
    cluster.progress = replace(cluster.progress, failures={Task.SHIP: failure})
    assert cluster.remedies() == ["fix the cause, and the store catches up by itself"]
