"""The life of a connection to the HTTP server: request bodies, keep-alive, the deadline, and a graceful stop."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from loggos.base.interfaces import Environment
from loggos.base.limits import ADMIN_DEADLINE_MS
from loggos.base.lingering import LINGER_S
from loggos.base.stopping import HTTP_REQUESTS_S
from loggos.node.http_server import ADMIN_BODY_BYTES_MAX, HttpRequest, HttpResponse, HttpServer, Page
from loggos.protocols.port_query import QUERY, parse_answer
from loggos.sim.environment.hosts import SimEnvironment
from tests.waiting import until

PORT = 8080
CONNECTIONS_MAX = 3
DEADLINE_S = ADMIN_DEADLINE_MS / 1000
SETTLE_S = 0.1  # simulated time in which everything that was sent arrives


def post(body: bytes, user: bytes = b"ann", headers: bytes = b"") -> bytes:
    head = b"POST /call HTTP/1.1\r\nhost: x\r\nauthorization: %b\r\ncontent-length: %d\r\n" % (user, len(body))
    return head + headers + b"\r\n" + body


class EchoGate:
    """Admits every user except "nobody", and responds with the request's body once `may_respond` is set."""

    def __init__(self, env: Environment) -> None:
        self.spawner = env.spawner
        self.requests: list[HttpRequest] = []
        self.may_respond = asyncio.Event()
        self.may_respond.set()

    def intercepts(self, request: HttpRequest) -> bool:
        return True

    async def respond(self, request: HttpRequest, page: Page, admitted: Callable[[], None]) -> HttpResponse:
        self.requests.append(request)
        if request.authorization == "nobody":
            return HttpResponse("text/plain", b"unknown user", 401)
        admitted()
        await self.may_respond.wait()
        return HttpResponse("text/plain", request.body)


class Caller(asyncio.Protocol):
    """A client that records what it receives. It does not close its end when the server ends its output."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self.received = b""
        self.has_ended = False

    def data_received(self, data: bytes) -> None:
        self.received += data

    def eof_received(self) -> bool:
        self.has_ended = True
        return True

    def connection_lost(self, error: Exception | None) -> None:
        self.has_ended = True

    async def send(self, data: bytes) -> bytes:
        """Send `data`, and return what arrives in response."""
        self.received = b""
        self.transport.write(data)
        await asyncio.sleep(SETTLE_S)
        return self.received


class Site:
    """An HTTP server with an `EchoGate`, on a simulated host."""

    def __init__(self, env: Environment, address: str, keeps_alive: bool) -> None:
        self._env = env
        self._address = address
        self.gate = EchoGate(env)
        self.server = HttpServer({}, CONNECTIONS_MAX, gate=self.gate, keeps_alive=keeps_alive)

    async def connect(self, data: bytes = b"") -> Caller:
        caller = Caller()
        caller.transport, _ = await self._env.network.connect(self._address, PORT, lambda: caller)
        await caller.send(data)
        return caller


def run(scenario: Callable[[Site], Awaitable[None]], *, keeps_alive: bool = True) -> None:
    with SimEnvironment(1) as env:
        host = env.host("one")

        async def serve(ports: Environment) -> None:
            site = Site(ports, host.address, keeps_alive)
            await site.server.listen(ports.network, "", PORT)
            await scenario(site)

        async def main() -> None:
            await host.start(serve)

        env.run(main())
        assert not env.failures


def test_a_body_that_arrives_in_parts_is_answered_once_it_is_complete() -> None:
    async def scenario(site: Site) -> None:
        request = post(b"first second")
        caller = await site.connect(request[:-6])
        assert not site.gate.requests
        assert (await caller.send(request[-6:])).endswith(b"\r\n\r\nfirst second")

    run(scenario)


def test_a_client_that_expects_100_continue_is_asked_for_its_body_once() -> None:
    async def scenario(site: Site) -> None:
        request = post(b"first second", headers=b"expect: 100-continue\r\n")
        caller = await site.connect()
        for _ in range(2):  # the connection is kept
            assert await caller.send(request[:-12]) == b"HTTP/1.1 100 \r\n\r\n"
            assert await caller.send(request[-12:-6]) == b""
            assert (await caller.send(request[-6:])).endswith(b"\r\n\r\nfirst second")
        assert (await caller.send(request)).startswith(b"HTTP/1.1 200")

    run(scenario)


@pytest.mark.parametrize(("size", "status"), [(ADMIN_BODY_BYTES_MAX, b"200"), (ADMIN_BODY_BYTES_MAX + 1, b"413")])
def test_a_body_is_accepted_up_to_the_limit(size: int, status: bytes) -> None:
    async def scenario(site: Site) -> None:
        caller = await site.connect(post(b"x" * size))
        await until(lambda: caller.received)
        assert caller.received.startswith(b"HTTP/1.1 " + status)
        assert bool(site.gate.requests) is (status == b"200")

    run(scenario)


def test_a_client_with_an_invalid_request_may_keep_sending_for_a_while_without_a_reset() -> None:
    async def scenario(site: Site) -> None:
        caller = await site.connect(b"not a request\r\n\r\n")
        assert caller.received.startswith(b"HTTP/1.1 400") and caller.has_ended
        assert await caller.send(post(b"more")) == b""
        assert not caller.transport.is_closing() and not site.gate.requests
        await until(caller.transport.is_closing, LINGER_S)

    run(scenario)


def test_the_port_query_needs_no_user() -> None:
    async def scenario(site: Site) -> None:
        site.server.zookeeper_port = 2181
        caller = await site.connect(QUERY)
        assert parse_answer(caller.received) == 2181 and not site.gate.requests

    run(scenario)


def test_a_kept_connection_is_known_only_while_its_credentials_stay_the_same() -> None:
    async def scenario(site: Site) -> None:
        caller = await site.connect()
        for body, user in ((b"one", b"ann"), (b"two", b"ann"), (b"three", b"bob")):
            assert (await caller.send(post(body, user))).endswith(b"\r\n\r\n" + body)
        assert [request.is_known for request in site.gate.requests] == [False, True, False]
        assert not caller.has_ended

    run(scenario)


def test_a_rejected_user_is_asked_for_credentials_and_loses_a_kept_connection() -> None:
    async def scenario(site: Site) -> None:
        caller = await site.connect(post(b"one"))
        response = await caller.send(post(b"two", b"nobody"))
        assert response.startswith(b"HTTP/1.1 401") and b"www-authenticate: Basic " in response
        assert caller.has_ended

    run(scenario)


@pytest.mark.parametrize("headers", [b"", b"keep-alive: timeout=5\r\n"])
def test_by_default_a_connection_is_kept_only_on_request(headers: bytes) -> None:
    async def scenario(site: Site) -> None:
        caller = await site.connect(post(b"one", headers=headers))
        assert caller.received.endswith(b"one") and caller.has_ended is (not headers)

    run(scenario, keeps_alive=False)


def test_a_pipelined_request_is_dropped_and_the_connection_is_closed_after_the_response() -> None:
    async def scenario(site: Site) -> None:
        site.gate.may_respond.clear()
        caller = await site.connect(post(b"one"))
        await caller.send(post(b"two"))
        site.gate.may_respond.set()
        await until(lambda: caller.has_ended, SETTLE_S)
        assert b"connection: close" in caller.received and caller.received.endswith(b"one")
        assert len(site.gate.requests) == 1

    run(scenario)


def test_an_admitted_call_is_exempt_from_eviction_and_the_deadline_until_it_is_answered() -> None:
    async def scenario(site: Site) -> None:
        site.gate.may_respond.clear()
        caller = await site.connect(post(b"slow"))
        silent = [await site.connect() for _ in range(CONNECTIONS_MAX + 1)]
        await asyncio.sleep(2 * DEADLINE_S)
        assert all(other.has_ended for other in silent) and not caller.has_ended
        site.gate.may_respond.set()
        await asyncio.sleep(DEADLINE_S / 2)
        assert caller.received.endswith(b"slow") and not caller.has_ended
        await until(lambda: caller.has_ended, DEADLINE_S)

    run(scenario)


def test_a_client_that_reads_no_responses_is_disconnected() -> None:
    async def scenario(site: Site) -> None:
        caller = await site.connect()
        caller.transport.pause_reading()
        for _ in range(16):
            await caller.send(post(b"x" * (ADMIN_BODY_BYTES_MAX // 2)))
        assert not site.server.connections and 1 < len(site.gate.requests) < 16

    run(scenario)


def test_a_stopping_server_accepts_no_connection_and_answers_the_requests_that_have_begun() -> None:
    async def scenario(site: Site) -> None:
        request = post(b"begun")
        idle = await site.connect(post(b"done"))
        begun = await site.connect(request[:10])
        await site.connect(b"not a request\r\n\r\n")
        finishing = asyncio.ensure_future(site.server.finish())
        await asyncio.sleep(SETTLE_S)
        assert idle.has_ended and not begun.has_ended and not finishing.done()
        with pytest.raises(ConnectionRefusedError):
            await site.connect()
        assert (await begun.send(request[10:])).endswith(b"begun")
        assert begun.has_ended and finishing.done()

    run(scenario)


def test_a_stopping_server_waits_for_a_stalled_request_only_until_its_deadline(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(site: Site) -> None:
        await site.connect(post(b"stalled")[:-1])
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        await site.server.finish()
        assert loop.time() - began_s == pytest.approx(HTTP_REQUESTS_S, abs=SETTLE_S)

    run(scenario)
    assert "stopping with unanswered console requests" in caplog.text
