"""Clients that are cheap enough to open by the thousand. Each is one blocking TLS socket, which never reconnects."""

import socket
import ssl
import struct
from concurrent.futures import ThreadPoolExecutor

from bench.proxy_cpu import BROWSER_FIELDS

from tests.proxy.replica import BINARY
from tests.waiting import DEADLINE_S

THREADS = 8
FIELDS = "".join(f"{field}\r\n" for field in BROWSER_FIELDS)
DATA, HEADERS, RST_STREAM, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8  # RFC 9113, section 6
END_STREAM, ACK, END_HEADERS = 1, 1, 4
INITIAL_WINDOW_SIZE = 4
WINDOW_BYTES = 1 << 30


class Http1:
    protocol = "http/1.1"

    def __init__(self, connection):
        self.send = connection.sendall
        self.input = connection.makefile("rb")

    def read(self, size_bytes):
        if len(data := self.input.read(size_bytes)) < size_bytes:
            raise ConnectionError("the proxy closed the connection")
        return data

    def request(self, path, method="GET", fields=""):
        self.send(f"{method} {path} HTTP/1.1\r\nHost: shop\r\n{FIELDS}{fields}\r\n".encode())

    def response(self, status=200):
        """Check the status, and return the body."""
        line = self.read(12) + self.input.readline()
        fields = {}
        while field := self.input.readline().strip():
            name, _, value = field.partition(b":")
            fields[name.lower()] = value
        assert line.startswith(b"HTTP/1.1 %d" % status), line
        return self.read(int(fields.get(b"content-length", 0)))

    def get(self, path):
        self.request(path)
        return self.response()

    def carry_much(self):
        assert self.get("/binary") == BINARY

    def carry_little(self):
        assert self.get("/release") == b"first"


class Http2(Http1):
    """It adds every field to HPACK's table, as a browser does, and decodes only the bodies of responses."""

    protocol = "h2"

    def __init__(self, connection):
        super().__init__(connection)
        self.stream = -1
        settings = frame(SETTINGS, 0, 0, struct.pack("!HI", INITIAL_WINDOW_SIZE, WINDOW_BYTES))
        self.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + frame(WINDOW_UPDATE, 0, 0, WINDOW_BYTES.to_bytes(4)))

    def request(self, path, method="GET"):
        self.stream += 2
        fields = (f":method: {method}", ":scheme: https", ":authority: shop", f":path: {path}", *BROWSER_FIELDS)
        pairs = (field.encode().split(b": ", 1) for field in fields)
        block = b"".join(b"\x40%c%b%c%b" % (len(name), name, len(value), value) for name, value in pairs)  # RFC 7541, 6.2.1
        self.send(frame(HEADERS, END_STREAM | END_HEADERS, self.stream, block))

    def response(self):
        body = bytearray()
        while True:
            size, kind, flags, _ = struct.unpack("!3sBBI", self.read(9))
            payload = self.read(int.from_bytes(size))
            if kind in (RST_STREAM, GOAWAY):
                raise ConnectionError(f"the proxy sent a frame of type {kind}: {payload}")
            if kind == SETTINGS and not flags & ACK:
                self.send(frame(SETTINGS, ACK, 0, b""))
            if kind == DATA:
                body += payload
            if kind in (DATA, HEADERS) and flags & END_STREAM:
                return body


def frame(kind, flags, stream, payload):
    return len(payload).to_bytes(3) + struct.pack("!BBI", kind, flags, stream) + payload


class WebSocket(Http1):
    """It sends binary messages with a mask of zeros (RFC 6455, section 5.2)."""

    def __init__(self, connection):
        super().__init__(connection)
        key = f"Sec-WebSocket-Key: {'A' * 22}==\r\nSec-WebSocket-Version: 13\r\n"
        self.request("/echo", fields=f"Connection: Upgrade\r\nUpgrade: websocket\r\n{key}")
        self.response(101)

    def carry_much(self):
        size = len(BINARY).to_bytes(8)
        self.send(b"\x82\xff" + size + bytes(4) + BINARY)
        assert self.read(10 + len(BINARY)) == b"\x82\x7f" + size + BINARY

    def carry_little(self):
        self.send(b"\x82\x82" + bytes(4) + b"hi")
        assert self.read(4) == b"\x82\x02hi"


class Crowd:
    """Opens clients of one proxy, which `stack` closes."""

    def __init__(self, stack, port, certificate):
        self._stack = stack
        self._port = port
        self._pool = stack.enter_context(ThreadPoolExecutor(THREADS))
        self._contexts = {kind.protocol: ssl.create_default_context(cafile=certificate) for kind in (Http1, Http2)}
        for protocol, context in self._contexts.items():
            context.set_alpn_protocols([protocol])
            context.set_ecdh_curve("prime256v1")  # some systems prefer P-384, whose handshake takes five times the CPU time

    def connect(self, kind):
        """Return a client that has carried 200 KB."""
        plain = socket.create_connection(("127.0.0.1", self._port), DEADLINE_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        plain.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # TIME_WAIT would use up the ports
        connection = self._stack.enter_context(self._contexts[kind.protocol].wrap_socket(plain, server_hostname="shop"))
        assert connection.selected_alpn_protocol() == kind.protocol
        client = kind(connection)
        self._stack.enter_context(client.input)
        client.carry_much()
        return client

    def gather(self, kind, count):
        return list(self._pool.map(self.connect, [kind] * count))

    def count_usable(self, clients):
        return sum(self._pool.map(is_usable, clients))


def is_usable(client):
    try:
        client.carry_little()
    except (ConnectionError, ssl.SSLError):
        return False
    return True
