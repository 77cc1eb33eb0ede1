"""The keys of a fleet file that shape the proxy, with gunicorn's synchronous worker as the replica."""

import socket
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from tests.fleet.running import running_fleet
from tests.keys.nodes import http
from tests.keys.test_tasks import Deployment
from tests.reserved_ports import free_ports
from tests.waiting import wait_for

pytestmark = pytest.mark.process

APP = """
import os, time

def app(environ, respond):
    if environ["PATH_INFO"].endswith("/hang"):
        time.sleep(600)
    if environ["PATH_INFO"] == "/read":
        environ["wsgi.input"].read()
    if environ["PATH_INFO"].endswith("/pid"):
        respond("200 OK", [("Content-Type", "text/plain"), ("Content-Length", "5000")])
        return [b"%5000d" % os.getpid()]
    respond("200 OK", [])
    return [environ.get("HTTP_X_FORWARDED_PROTO", "tcp").encode()]
"""
SERVER = 'command = "exec python -m gunicorn -t 0 -b $LOGGOS_HOST:$PORT app:app"\ncode = "app"\nstop_timeout = "100ms"'
BUSY_APP = """
import time

serving, sent = [], []

def download():
    yield from [bytes(1 << 20)] * 64
    sent.append(1)

def app(environ, respond):
    respond("200 OK", [])
    if environ["PATH_INFO"].endswith("/download"):
        return download()
    if environ["PATH_INFO"].endswith("/sent"):
        return [b"%d" % len(sent)]
    serving.append(1)
    time.sleep(0.1)
    at_once = len(serving)
    serving.pop()
    return [b"%d" % at_once]
"""
PATIENCE_S = 50  # less than the default timeouts of requests and idle connections


@pytest.fixture
def pair():
    with running_fleet(2) as fleet:
        yield fleet


@pytest.fixture
def loggos(pair, capsys, tmp_path):
    (tmp_path / "app").mkdir()
    (tmp_path / "app/app.py").write_text(APP)
    return Deployment(pair, capsys, tmp_path)


@pytest.fixture
def send(port):
    """Sends bytes to the first proxy, and returns the connection as a file."""

    def send(data):
        client = stack.enter_context(socket.create_connection(("127.0.0.1", port), PATIENCE_S))
        client.sendall(data)
        return stack.enter_context(client.makefile("rb"))

    with ExitStack() as stack:
        yield send


@pytest.fixture
def port(pair):
    return int(pair.proxies[0].rpartition(":")[2])


def post(path, size):
    return b"POST %b HTTP/1.1\r\nHost: a.test\r\nContent-Length: %d\r\n\r\n" % (path, size)


def test_the_proxy_follows_the_limits_of_the_file(loggos, port, send):
    (tcp,) = free_ports(1)
    text = f"""
        [service.web]
        {SERVER}
        route = ["a.test", "tcp:{tcp}"]
        max_body = "1GiB"
        request_timeout = "10m"
        [service.live]
        {SERVER}
        route = "a.test/live"
        buffer_uploads = false
        [proxy]
        max_body = "1KiB"
        stop_timeout = "100ms"
    """
    with socket.create_server(("127.0.0.1", tcp)):
        assert f"cannot listen for the route tcp:{tcp}" in loggos.apply(text + 'upload_disk = "16MiB"', code=1).text
        assert "already in use" in loggos("fleet", "why", "web", code=None).text
    wait_for(lambda: "cannot listen" not in loggos("fleet", "why", "web", code=None).text, "the port on both nodes")
    assert http(tcp, "/") == (200, "tcp")

    behind_balancer = {"Host": "a.test", "X-Forwarded-Proto": "https"}
    send(post(b"/read", 500_000) + bytes(100_000))
    assert http(port, "/logged?password", **behind_balancer) == (200, "http")
    assert "password" not in loggos.output("proxy", '"GET /logged HTTP/1.1" 200 4 host=a.test service=web')
    assert b" 413 " in send(post(b"/live", 2000)).readline()
    assert b" 200 " in send(post(b"/live", 1000)).readline()
    assert b" 200 " in send(post(b"/", 99 << 20) + bytes(16 << 20)).readline()  # it has outgrown the spool

    timeouts = 'header_timeout = "2s"\nidle_timeout = "1s"\nrequest_timeout = "1s"\n'
    loggos.apply(text + timeouts + 'trusted_proxies = "127.0.0.0/8"\naccess_log = false')
    assert http(port, "/unlogged", **behind_balancer) == (200, "https")
    stalled_head, idle, hung = send(b"GET /"), send(post(b"/", 0)), send(post(b"/live/hang", 0))
    assert b"within 2 s" in stalled_head.read()
    assert b" 200 " in idle.read()
    assert b"did not respond for 1 s" in hung.read()
    wait_for(lambda: "did not respond" in loggos("fleet", "logs", "proxy").text, "the proxy's warning")
    assert "unlogged" not in loggos("fleet", "logs", "proxy").text


def test_every_proxy_follows_the_options_of_a_route(loggos, pair):
    def get(path, host="a.test", proxy=0, **headers):
        with closing(HTTPConnection(pair.proxies[proxy].removeprefix("http://"), timeout=PATIENCE_S)) as connection:
            connection.request("GET", path, headers={"Host": host, "Accept-Encoding": "gzip", **headers})
            response = connection.getresponse()
            return response.status, response.headers, response.read()

    loggos.apply(f"""
        [service.web]
        {SERVER}
        route = "a.test"
        replicas = 2
        policy = "round_robin"
        sticky = true
        compress = false
        redirect_from = "www.a.test"
        [service.login]
        {SERVER}
        route = "a.test/login"
        rate_limit = "1/h"
        rate_burst = 2
    """)
    wait_for(lambda: all(len({get("/pid", proxy=proxy)[2] for _ in range(4)}) == 2 for proxy in (0, 1)), "both replicas")
    _, headers, body = get("/pid")
    cookie = headers["Set-Cookie"].partition(";")[0]
    assert {get("/pid", proxy=proxy, Cookie=cookie)[2] for proxy in (0, 1) * 4} == {body}
    assert (headers["Content-Encoding"], get("/login/pid")[1]["Content-Encoding"]) == (None, "gzip")
    assert [get("/login")[0] for _ in range(2)] == [200, 429]
    assert 0 < int(get("/login")[1]["Retry-After"]) <= 3600
    status, headers, _ = get("/x?y=1", "www.a.test")
    assert (status, headers["Location"]) == (308, "http://a.test/x?y=1")


def test_every_proxy_asks_for_a_password_and_keeps_staging_from_search_engines(loggos, pair):
    def visit(host, password=""):
        answers = set()
        for proxy in pair.proxies:
            with closing(HTTPConnection(proxy.removeprefix("http://"), timeout=PATIENCE_S)) as connection:
                login = b64encode(f"ann:{password}".encode()).decode()
                connection.request("GET", "/", headers={"Host": host, "Authorization": f"Basic {login}"})
                response = connection.getresponse()
                answers.add((response.status, response.headers["X-Robots-Tag"]))
        return answers

    text = f"""
        [application]
        name = "shop"
        [service.web]
        {SERVER}
        route = "a.test"
        healthy_after = 0
        [env.staging]
        host = "staging.test"
        service.web.password = "SITE_PASSWORD"
        [env.preview]
        host = "preview.test"
    """
    loggos.apply(text)
    assert "loggos secret set SITE_PASSWORD --app shop-staging" in loggos.apply(text, "--env", "staging", code=2).text
    pair.cli("secret", "set", "SITE_PASSWORD", "--app", "shop-staging", input="sesame\n")
    assert "check this" not in loggos.apply(text, "--env", "staging").text
    loggos.apply(text, "--preview", "pr-1")
    wait_for(lambda: visit("pr-1.preview.test") == {(200, "noindex")}, "the preview")
    assert visit("a.test") == {(200, None)}
    assert (visit("staging.test"), visit("staging.test", "sesame")) == ({(401, "noindex")}, {(200, "noindex")})

    pair.cli("secret", "set", "SITE_PASSWORD", "--app", "shop-staging", input="another")
    wait_for(lambda: visit("staging.test", "another") == {(200, "noindex")}, "the changed password")
    assert visit("staging.test", "sesame") == {(401, "noindex")}

    never_ready = text.replace('service.web.password = "SITE_PASSWORD"', 'service.web.command = "exec sleep 600"')
    loggos.apply(never_ready, "--env", "staging", "--detach")
    wait_for(lambda: pair.tasks("shop-staging.web", "starting"), "a replica of the release without a password")
    assert visit("staging.test") == {(401, "noindex")}


def test_the_proxy_follows_a_service_s_concurrency_and_buffer_responses(loggos, port, send, tmp_path):
    (tmp_path / "app/app.py").write_text(BUSY_APP)
    threaded = SERVER.replace("-t 0", "-t 0 --threads 16")
    loggos.apply(f"""
        [service.web]
        {threaded}
        route = "a.test"
        concurrency = 2
        [service.live]
        {threaded}
        route = "a.test/live"
        buffer_responses = false
    """)
    wait_for(lambda: http(port, "/", Host="a.test")[0] == http(port, "/live", Host="a.test")[0] == 200, "both routes")
    with ThreadPoolExecutor(8) as pool:
        assert set(pool.map(lambda _: http(port, "/", Host="a.test"), range(8))) <= {(200, "1"), (200, "2")}

    for path in b"/live/download", b"/download":
        assert b" 200 " in send(b"GET %b HTTP/1.1\r\nHost: a.test\r\n\r\n" % path).readline()
    wait_for(lambda: http(port, "/sent", Host="a.test") == (200, "1"), "the end of the buffered response")
    assert http(port, "/live/sent", Host="a.test") == (200, "0")
