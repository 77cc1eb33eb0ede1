"""Requests on the wire: framing, the choice of version, and the retries that every Kafka client makes."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgspec

from loggos.protocols.kafka.codec import reader, writer
from loggos.protocols.kafka.errors import Code
from loggos.protocols.kafka.schema import messages
from tests.streams.model.cluster import ClusterUnderTest, Connection

LOADING = {Code.COORDINATOR_LOAD_IN_PROGRESS, Code.COORDINATOR_NOT_AVAILABLE, Code.NOT_COORDINATOR, Code.CONCURRENT_TRANSACTIONS}


class Mismatch(AssertionError):
    """The broker did something that the model does not allow."""

    is_refusal = False  # the broker returned an error, so the request changed nothing


class NoResponse(Mismatch):
    """The broker closed the connection, or did not respond in time."""


def expect(holds: object, what: str, detail: object = "") -> None:
    if not holds:
        raise Mismatch(f"{what}: {str(detail)[:600]}")


def expect_code(code: int, allowed: Code | set[Code], what: str, detail: object = "") -> None:
    codes = allowed if isinstance(allowed, set) else {allowed}
    if code not in codes:
        names = " or ".join(sorted(each.name for each in codes))
        mismatch = Mismatch(f"{what} returned {Code(code).name}, not {names}: {detail}")
        mismatch.is_refusal = code != Code.NONE
        raise mismatch


class Exchange(NamedTuple):
    """A request, and the function that checks its response and updates the model."""

    node: int
    api: str
    message: dict[str, Any]
    check: Callable[[Any], None]


class Client:
    """The model's Kafka client. `offered` has the versions of each API, and each step sets `choice` to select one."""

    def __init__(self, cluster: ClusterUnderTest, offered: dict[str, range]) -> None:
        self.cluster = cluster
        self.offered = offered
        self.choice = 0
        self.sent: set[tuple[str, int]] = set()  # APIs and versions
        self._connections: dict[int, Connection] = {}

    def version(self, api: str, lowest: int = 0, highest: int = 99) -> int:
        versions = [each for each in self.offered[api] if lowest <= each <= highest]
        return versions[-1 - self.choice % len(versions)]

    def request(self, node: int, api: str, message: dict[str, Any], version: int | None = None) -> Any:
        """Send a request and return its response. Retry while the coordinator is loading or busy."""
        version = self.version(api) if version is None else version
        for _ in self.attempts(f"{api} {version} still finds its coordinator busy"):
            self.send(node, api, message, version)
            response = self.receive(node, api, version)
            if LOADING.isdisjoint(_codes(response)):
                break
        return response

    def exchange(self, *exchanges: Exchange | None) -> None:
        """Send all the requests before reading any response."""
        wanted = [each for each in exchanges if each is not None]
        for each in wanted:
            self.send(each.node, each.api, each.message, self.version(each.api))
        responses = [self.receive(each.node, each.api, self.version(each.api)) for each in wanted]
        for each, response in zip(wanted, responses, strict=True):
            each.check(response)

    def send(self, node: int, api: str, message: dict[str, Any], version: int) -> None:
        request = messages()[api, "request"]
        body = bytearray(struct.pack(">hhih", request.key, version, request.key, 5) + b"model")
        body += b"\0" * (version >= request.flexible_from)
        writer(api, "request", version)(body, message)
        if node not in self._connections:
            self._connections[node] = self.cluster.connect(node)
        self._connections[node].send(len(body).to_bytes(4, "big") + body)
        self.sent.add((api, version))

    def receive(self, node: int, api: str, version: int) -> Any:
        response = messages()[api, "response"]
        try:
            data = self._connections[node].receive(self.cluster.patience_s)
        except OSError as error:
            self.disconnect()
            raise NoResponse(f"{api} got no response: version {version}, {error!r}") from None
        expect(int.from_bytes(data[:4], "big") == response.key, "responses are out of order", api)
        has_tags = version >= response.flexible_from and api != "ApiVersions"
        return reader(api, "response", version)(data[4 + has_tags :])

    def attempts(self, failure: str) -> Iterator[None]:
        """Yields until the caller leaves the loop. Raises Mismatch if that takes too long."""
        deadline_ms = self.cluster.now_ms() + self.cluster.patience_s * 1000
        pause_s = 0.005
        while self.cluster.now_ms() < deadline_ms:
            yield
            expect(not self.cluster.crashes(), "a broker crashed", self.cluster.crashes())
            self.cluster.sleep(pause_s)
            pause_s = min(pause_s * 2, 0.5)
        raise Mismatch(failure)

    def until(self, condition: Callable[[], object], failure: str) -> None:
        for _ in self.attempts(failure):
            if condition():
                return

    def coordinator(self, key: str, *, is_transaction: bool = False) -> int:
        message = {"key": key, "coordinator_keys": [key], "key_type": int(is_transaction)}
        version = self.version("FindCoordinator", lowest=int(is_transaction))
        response = self.request(min(self._connections, default=1), "FindCoordinator", message, version)
        return int((response.coordinators or [response])[0].node_id)

    def disconnect(self) -> None:
        while self._connections:
            self._connections.popitem()[1].close()


def _codes(value: Any) -> Iterator[int]:
    if isinstance(value, list):
        for each in value:
            yield from _codes(each)
    elif isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            yield from [getattr(value, name)] if name.endswith("error_code") else _codes(getattr(value, name))
