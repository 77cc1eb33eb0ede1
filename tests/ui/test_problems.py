"""Which states of stores, workloads and jobs count as problems."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from loggos.files.store.transfer_protocol import DataNodeStatus
from loggos.fleet.api.views import Finding, Listing, Status
from loggos.ui.cache import Reading
from loggos.ui.files.storage import Storage, Store, problems_of
from loggos.ui.fleet.problems import problems as fleet_problems
from loggos.ui.history import Charts
from loggos.ui.jobs import pages as job_pages
from loggos.ui.jobs.ledgers import JobList
from loggos.ui.rendering import TEMPLATES, render
from loggos.ui.request import Request

STORE = Store(1, "", True, False, "service", DataNodeStatus(capacity=9, free=5))
SERVICE = Status("api", "service", "ready", 1, 3, 3, 0, 0, False, 0, ())
FAILED_TASK = replace(SERVICE, name="job-typo", kind="task", state="failed", findings=(Finding("exited", "Exit code 1."),))


def reading(*values):
    """Return a request whose reads give these values in turn."""
    remaining = iter(values)
    return Request("/", {}, None, SimpleNamespace(read=lambda *_: Reading(next(remaining), 0)))


def listing(*statuses):
    return Listing(statuses, 1, True)


@pytest.mark.parametrize(
    ("changes", "badge", "what"),
    [
        ({"full": True}, "full", "No blocks can be written on node 1"),
        ({"mode": "decommission"}, "draining", "No store accepts blocks"),
        ({"mode": "maintenance"}, "maintenance", "No store accepts blocks"),
        ({"status": None}, "not responding", "The block store does not respond on node 1"),
    ],
)
def test_a_store_in_trouble_is_a_problem(changes, badge, what):
    storage = Storage(4, 0, 0, 1, [replace(STORE, **changes)])
    found = problems_of(storage)
    assert [each.what for each in found] == ["1 block with a corrupt replica", what]
    variables = {"stores": reading().paged(storage.nodes), "statuses": [], "charts": Charts([], [], "", [])}
    assert f">{badge}</a>" in render("files/storage.html", storage=storage, problems=found, **variables)


def test_a_service_whose_replicas_hang_in_their_start_is_down():
    starting = replace(SERVICE, state="degraded", ready=0, findings=(Finding("starting", "Starting.", is_problem=False),))
    (found,) = fleet_problems(reading(listing(SERVICE, starting)))
    assert (found.what, found.cause, found.is_critical) == ("Service api has 0 of 3 replicas ready", "Starting.", True)


def test_a_failed_task_is_a_problem_until_it_is_stopped():
    stopped = replace(FAILED_TASK, findings=(*FAILED_TASK.findings, Finding("stopped", "", is_problem=False)))
    assert [len(fleet_problems(reading(listing(each)))) for each in (FAILED_TASK, stopped)] == [1, 0]


@pytest.mark.parametrize(("findings", "word"), [((), "scaled to 0"), ((Finding("no_nodes", ""),), "no nodes")])
def test_a_service_without_replicas_is_not_green(findings, word):
    cells = TEMPLATES.get_template("fleet/parts.html").module.name_and_state(replace(SERVICE, wanted=0, findings=findings))
    assert word in cells
    assert "good" not in cells


def test_jobs_that_were_not_read_count_as_not_checked():
    request = reading(JobList([], [], unread=700))
    assert job_pages.problems(request) == []
    assert "700 jobs" in request.gaps["Jobs"].reason


def test_a_job_that_has_failed_before_its_first_entry_is_listed():
    request = reading(JobList([], []), listing(replace(FAILED_TASK, is_temporary=True)))
    view = job_pages.list_jobs(request)
    assert "Exit code 1." in render(view.template, request=request, **view.variables)
