"""A low-level Kafka client, for requests that client libraries do not send."""

from __future__ import annotations

import socket
import struct
from types import TracebackType
from typing import Any

from loggos.protocols.kafka.codec import reader, writer
from loggos.protocols.kafka.schema import messages

PATIENCE_S = 60


class Raw:
    """A blocking connection to the broker whose HOST:PORT is `at`."""

    def __init__(self, at: str) -> None:
        host, _, port = at.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), PATIENCE_S)
        self._input = self._socket.makefile("rb")

    def __enter__(self) -> Raw:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self._input.close()
        self._socket.close()

    def send(self, key: int, version: int, body: bytes) -> None:
        """Send an encoded request. In a flexible version, `body` must begin with the tagged fields of the request header."""
        self._socket.sendall(_frame(key, version, body))

    def receive(self) -> bytes | None:
        """Read one response, and return the bytes after its correlation id. Return None if the broker closed the connection."""
        head = self._input.read(4)
        return self._input.read(struct.unpack(">i", head)[0])[4:] if head else None

    def request(self, name: str, version: int, message: dict[str, Any]) -> Any:
        return self.pipeline((name, version, message))[0]

    def pipeline(self, *requests: tuple[str, int, dict[str, Any]]) -> list[Any]:
        """Send all requests in one write, then read their responses."""
        frames = b""
        for name, version, message in requests:
            request = messages()[name, "request"]
            body = bytearray(b"\0" if version >= request.flexible_from else b"")
            writer(name, "request", version)(body, message)
            frames += _frame(request.key, version, bytes(body))
        self._socket.sendall(frames)
        return [self._response(name, version) for name, version, _ in requests]

    def _response(self, name: str, version: int) -> Any:
        answer = self.receive()
        assert answer is not None, f"{name} {version} closed the connection"
        has_tags = version >= messages()[name, "response"].flexible_from and name != "ApiVersions"
        return reader(name, "response", version)(answer[has_tags:])


def _frame(key: int, version: int, body: bytes) -> bytes:
    return struct.pack(">ihhih", 10 + len(body), key, version, 1, -1) + body
