"""No page and no action fails with an internal error, whichever of its parameters is missing, empty, huge or odd."""

import httpx
import pytest

from loggos.console import routes
from loggos.console.request import link
from tests.analytics.tables.kit import copy_numbers
from tests.console.browser import MARKUP
from tests.console.test_jobs import coordinating
from tests.fleet.running import running_fleet, service

pytestmark = [pytest.mark.process, pytest.mark.full]
NUMBERS = ["0", "-1", str(2**31), str(2**63 - 1), "9" * 19, "9" * 5_000, "²", "0." + "9" * 19, "0001-01-01T00:00+23:00"]
TEXTS = ["", " ", "..", "/", "/a\0\n", "/%ff😀[{", "x" * 40_000, "/x" * 300, MARKUP]
# Addresses that work. An empty parameter is one that the page may also have.
PAGES = """
    /?nodes&services&range /capacity?range&without-1&without-x&add&load&effects
    /nodes /nodes/show?id=1&range /sql?query&since
    /applications /applications/show?name=a&routes&service&range /applications/releases?name=a
    /applications/release?name=a&number=1 /applications/secrets?name=a /certificates /databases
    /databases/show?name=a&range
    /services /services/show?name=a&runs&range /services/logs?name=a&cursor&offsets&task&run&stream
    /applications/requests?name=a&cursor&search /applications/request?id=a&owner
    /applications/logs?name=a&cursor&search&since=2026-01-31T12:00&until&from_us
    /services/revisions?name=a /services/events?name=a
    /tasks /tasks/show?name=a /tasks/logs?name=a /tasks/revisions?name=a /tasks/events?name=a
    /topics?state /topics/show?name=a&partition /topics/settings?name=a /topics/groups?name=a /topics/acls?name=a
    /topics/records?name=a&partition=0&offset&time&before&after&order&follow /topics/records?name=a&follow=yes&after&offset
    /topics/download?name=a&partition=0&offset=0&part /groups /groups/show?name=a&members /tables /tables/show?name=a&view
    /files?path=/&after&view /files?path=/a&view=details&first /files/download?path=/a /storage /storage/files
    /jobs /jobs/show?id=a&attempts /znodes?path=/a&format /locks /locks/show?path=/a /sessions /sessions/show?id={session}
    /members /members/show?id=1 /users /users/show?name=a /users/roles /users/grants /users/public /backups /alerts
"""
FIELDS = {"name": "a", "id": "a", "job": "a", "topic": "a", "path": "/a", "setting": "retention.ms", "node": "9"}


@pytest.fixture(scope="module")
def live():
    with running_fleet(1) as running:
        yield running


@pytest.fixture(scope="module")
def client(live):
    """A client of a cluster that has one of everything, named "a"."""
    live.apply(service("a", "sleep", "900"))
    live.apply(service("a.web", "sleep", "900", application="a"))
    for command in ("topic create a", "topic send a --value 1", "group reset a --topic a --to earliest"):
        live.cli(*command.split())
    with live.cluster.connect() as connected, coordinating(live, "a"):
        connected.fs.pipe_file("/a", b"1")
        connected.kazoo.Lock("/a").acquire()
        copy_numbers(connected, "a", 1)
        yield connected


@pytest.fixture(scope="module")
def http(console, client):
    headers = {"Loggos-Token": "none", "Connection": "close"}  # the server closes a connection after an internal error
    with httpx.Client(base_url=console, headers=headers, trust_env=False, timeout=90) as opened:
        yield opened


def failures(send, usual):
    """Change one parameter at a time, and return the changes for which `send` gets neither a page nor an explanation."""
    found = []
    for name in usual:
        others = {key: value for key, value in usual.items() if key != name}
        for change in ({}, *({name: value} for value in NUMBERS + TEXTS)):
            if (status := send(others | change).status_code) != 200:
                found.append((status, name, str(change)[:50]))
    return found


def test_every_page_is_listed():
    assert {httpx.URL(each).path for each in PAGES.split()} == set(routes.PAGES)


@pytest.mark.parametrize("address", PAGES.split())
def test_a_page(http, client, address):
    url = httpx.URL(address.format(session=hex(client.session_id)))
    # The cluster has neither users nor a database. Public prefixes exist without users too.
    is_absent = url.path.startswith(("/users", "/databases/show")) and url.path != "/users/public"
    assert ("data-failure" in http.get(url).raise_for_status().text) == is_absent
    assert failures(lambda values: http.get(url.path, params=values), {"search": "", "page": "", **url.params}) == []


@pytest.mark.parametrize("name", sorted(routes.ACTIONS, key=lambda name: name.startswith(("delete", "remove", "rename", "stop"))))
def test_an_action_and_its_dialog(http, name):
    usual = {each.name: each.value or "1" * each.is_required for each in routes.ACTIONS[name].form_fields(FIELDS)}
    assert failures(lambda values: http.get(f"/actions/{name}", params=values), usual) == []
    assert failures(lambda values: http.post(link(f"/actions/{name}", confirmed="yes"), data=values), usual) == []
