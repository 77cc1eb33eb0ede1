"""A colleague who may deploy one application reads its requests on three secured nodes, with the command and in the console."""

import json
import subprocess
import sys
from contextlib import suppress

import httpx
import pytest
from playwright.sync_api import expect

from loggos.fleet.fleet_file.tables.proxy import default_proxy
from tests.cli.forked import run_loggos
from tests.console.browser import MARKUP
from tests.console.test_applications import deploy
from tests.fleet.running import DEADLINE_S, service
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.slow]

SERVER = r"""
import os, urllib.parse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

class Page(BaseHTTPRequestHandler):
    def do_POST(self):
        print("cannot serve", urllib.parse.unquote(self.path))

    def do_GET(self):
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass

ThreadingHTTPServer((os.environ["LOGGOS_HOST"], int(os.environ["PORT"])), Page).serve_forever()
"""


@pytest.fixture(scope="module")
def nodes():
    return 3


def visit(proxy, host, path, method="GET"):
    return httpx.request(method, proxy + path, headers={"Host": host}, trust_env=False, timeout=DEADLINE_S)


def is_served(proxy, host):
    with suppress(httpx.TransportError):
        return visit(proxy, host, "/ready").is_success
    return False


@pytest.fixture(scope="module")
def profile(live, tmp_path_factory):
    """The path of the colleague's profile, once both applications are served."""
    live.apply(default_proxy())
    for name in ("shop", "shop-staging"):
        fields = {"application": name, "routes": (f"{name}.test",), "timing": {"healthy_ms": 1}, "count": 2}
        deploy(live, service(f"{name}.web", sys.executable, "-c", SERVER, **fields))
        wait_for(lambda name=name: all(is_served(proxy, f"{name}.test") for proxy in live.proxies), f"the site {name}")
    folder = tmp_path_factory.mktemp("colleague")
    live.cli("user", "add", "colleague", cwd=folder)
    live.cli("grant", "colleague", "application", "shop", "--op", "deploy")
    return str(folder / "colleague.profile")


@pytest.fixture
def logs(live, profile):
    """Runs `loggos fleet logs` as the colleague."""
    environment = live.environment | {"LOGGOS_PROFILE": profile}
    return lambda *words: run_loggos(("fleet", "logs", *words), environment, DEADLINE_S, None, "")


def test_the_command_lists_and_follows_the_requests_of_all_proxies(live, profile, logs):
    command = [sys.executable, "-m", "loggos", "fleet", "logs", "shop", "--requests", "-f", "--json", "--grep", "/listed"]
    with subprocess.Popen(command, env=live.environment | {"LOGGOS_PROFILE": profile}, stdout=subprocess.PIPE) as follower:
        try:
            for number, proxy in enumerate(live.proxies, 1):
                visit(proxy, "shop-staging.test", "/listed/service=shop.web")
                visit(proxy, "nobody.test", "/listed")
                visit(proxy, "shop.test", f"/listed/{number}")
                followed = json.loads(follower.stdout.readline())
                assert (followed["node"], followed["workload"]) == (number, "shop.web")
                assert f"GET /listed/{number} " in followed["text"]
        finally:
            follower.terminate()
    listed = logs("shop", "--requests", "--since", "1h", "--grep", "/listed").stdout.splitlines()
    assert [each.split('"')[1] for each in listed] == [f"GET /listed/{number} HTTP/1.1" for number in (1, 2, 3)]
    assert logs("shop.web", "--requests", "-n", "1").stdout.splitlines() == listed[-1:]
    for words in (["proxy"], ["shop-staging", "--requests"], ["shop-staging.", "--requests"], ["shop-staging.web", "--requests"]):
        refused = logs(*words)
        assert refused.stdout == "" and "may not read the logs" in refused.stderr


def test_the_id_on_an_error_page_leads_to_the_replica_s_output(live, logs):
    foreign, own = (visit(live.proxies[1], host, "/pay", "POST") for host in ("shop-staging.test", "shop.test"))
    assert own.status_code == 502
    request_id = own.text.split()[-1]
    found = wait_for(lambda: logs("--request-id", request_id, "--json").stdout, "the line")
    line, *output = map(json.loads, found.splitlines())
    assert '"POST /pay HTTP/1.1" 502' in line["text"]
    assert [(each["task"], each["text"]) for each in output] == [(line["task"], "cannot serve /pay")]
    assert logs("shop", "--request-id", request_id).stdout.endswith(f"[web {line['task']}] cannot serve /pay\n")
    foreign_id = foreign.text.split()[-1]
    hidden = logs("--request-id", foreign_id)
    assert (hidden.returncode, hidden.stdout) == (1, "") and "no request whose logs you may read has the id" in hidden.stderr
    assert "host=shop-staging.test" in live.cli("fleet", "logs", "--request-id", foreign_id).stdout


def test_the_console_leads_from_a_line_and_from_an_id_to_the_output(live, profile, tab_of):
    tab = tab_of(profile)
    page = tab.visit("/applications/requests", name="shop")
    visit(live.proxies[0], "shop-staging.test", "/foreign")
    request_id = visit(live.proxies[0], "shop.test", f"/{MARKUP}", "POST").headers["X-Request-Id"]
    page.get_by_role("link", name=request_id).wait_for()
    expect(page).not_to_contain_text("shop-staging")
    tab.check()
    page.get_by_role("link", name=request_id).click()
    expect(page).to_contain_text(f"cannot serve /{MARKUP}")
    tab.check()
    page.get_by_role("link", name="Open the logs at this time").click()
    expect(page).to_contain_text("Lines that contain")
    expect(page).to_contain_text(f"cannot serve /{MARKUP}")
    for text, expected in ((request_id, f"cannot serve /{MARKUP}"), ("unknown", "No request has this id")):
        tab.visit("/applications").get_by_label("Request id").fill(text)
        page.get_by_role("button", name="Find request").click()
        expect(page).to_contain_text(expected)
        tab.check()


def test_the_requests_through_a_dead_machine_are_reported_as_missing(live, logs):
    visit(live.proxies[0], "shop.test", "/last")
    live.cluster.faults.kill_host(3)
    wait_for(lambda: "/last" in logs("shop", "--requests").stdout, "the line")
    found = logs("shop", "--requests")
    assert "/last" in found.stdout
    assert "node 3 does not respond, so its lines are missing" in found.stderr
