"""A fault-injecting TCP proxy for the ZooKeeper protocol. It can drop or delay a request, drop a reply, or stop forwarding."""

from __future__ import annotations

import re
import socket
import struct
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from types import TracebackType

CREATE, DELETE, EXISTS, SET, GET_CHILDREN, SYNC, MULTI, CREATE2, CREATE_CONTAINER = 1, 2, 3, 5, 8, 9, 14, 15, 19
_WORD = re.compile(rb"[a-z]{4}")  # a four-letter word, which has no length before it


def read_frame(stream: socket.socket) -> bytes | None:
    """Read one frame, including its length prefix. Return None if the connection is closed or fails."""
    data = b""
    while len(data) < 4 or len(data) < 4 + struct.unpack_from(">i", data)[0]:
        wanted = 4 - len(data) if len(data) < 4 else 4 + struct.unpack_from(">i", data)[0] - len(data)
        try:
            chunk = stream.recv(wanted)
        except OSError:
            return None
        if not chunk:
            return None
        data += chunk
    return data


class Proxy:
    """A proxy in front of one server. Clients connect to the address in `hosts`.

    After `lose_reply_to(*opcodes)`, the next request with one of those opcodes reaches the server, but the proxy closes the
    connection instead of forwarding the reply. With `then_refuse`, it also rejects connections until `heal` is called.
    """

    def __init__(self, host: str, port: int) -> None:
        self._server = (host, port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.hosts = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.lost = 0  # the number of requests and replies dropped
        self.asked: Counter[int] = Counter()  # requests seen, by opcode
        self._lock = threading.Lock()
        self.connections = 0  # the number of connections forwarded to the server
        self._to_lose: tuple[int, ...] = ()
        self._to_delay: tuple[int, float] = (0, 0.0)
        self._doomed: dict[int, int] = {}  # connection number -> xid of the request whose reply is to be lost
        self._open: list[socket.socket] = []
        self._refusing = False
        self._to_drop: int | None = None
        self._to_hang_after: int | None = None
        self._last_words: dict[int, int] = {}  # connection number -> xid of the last reply before the proxy hangs
        self._refuse_after_loss = False
        self._closed = False
        self._awake = threading.Event()
        self._awake.set()
        self.srvr: bytes | None = None  # if set, replaces the server's response to `srvr`
        threading.Thread(target=self._accept, daemon=True).start()

    def lose_reply_to(self, *opcodes: int, then_refuse: bool = False) -> None:
        with self._lock:
            self._to_lose, self._refuse_after_loss = opcodes, then_refuse

    def delay_reply_to(self, opcode: int, seconds: float) -> None:
        """Delay the next request with this opcode by `seconds`. Later requests on its connection wait behind it."""
        with self._lock:
            self._to_delay = opcode, seconds

    def lose_request(self, opcode: int) -> None:
        """Drop the next request with this opcode before it reaches the server, and close its connection."""
        with self._lock:
            self._to_drop = opcode

    def cut(self, refuse: bool) -> None:
        """Close every connection. With `refuse`, also reject further connections until `heal` is called."""
        with self._lock:
            self._refusing = refuse
            connections, self._open = self._open, []
        for connection in connections:
            _break(connection)

    def hang(self) -> None:
        """Stop forwarding until `heal` is called. As with a paused server, clients can connect and connections stay open."""
        self._awake.clear()

    def hang_after_reply_to(self, opcode: int) -> None:
        """Forward the reply to the next request with this opcode, and then stop forwarding."""
        with self._lock:
            self._to_hang_after = opcode

    def heal(self) -> None:
        self._awake.set()
        with self._lock:
            self._refusing = False

    def close(self) -> None:
        self._closed = True
        self._awake.set()
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # On Linux, closing alone does not end the thread that accepts.
        self._listener.close()
        self.cut(refuse=True)

    def __enter__(self) -> Proxy:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def _accept(self) -> None:
        while not self._closed:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            self._awake.wait()
            with self._lock:
                refusing = self._refusing
            if refusing:
                client.close()
                continue
            try:
                server = socket.create_connection(self._server)
            except OSError:  # The server is down.
                client.close()
                continue
            if _WORD.fullmatch(client.recv(4, socket.MSG_PEEK)):
                self._start(self._answer_word, client, server)
                continue
            with self._lock:
                self._open += [client, server]
            self.connections += 1
            self._start(self._forward, client, server, self._on_request, self.connections)
            self._start(self._forward, server, client, self._on_reply, self.connections)

    def _start(self, target: Callable[..., None], *args: object) -> None:
        threading.Thread(target=target, args=args, daemon=True).start()

    def _forward(self, source: socket.socket, sink: socket.socket, look: Callable[[int, bytes], bool], number: int) -> None:
        first = True
        while (frame := read_frame(source)) is not None:
            self._awake.wait()
            if not first and not look(number, frame):
                break
            first = False  # the connect request and its reply have no header
            try:
                sink.sendall(frame)
            except OSError:
                break
        _break(source)
        _break(sink)

    def _answer_word(self, client: socket.socket, server: socket.socket) -> None:
        server.sendall(client.recv(4))
        answer = b""
        while chunk := server.recv(4096):
            answer += chunk
        client.sendall(answer if self.srvr is None else self.srvr)
        _break(client)
        _break(server)

    def _on_request(self, number: int, frame: bytes) -> bool:
        # The client sends this request in the background. It must not trigger a fault that is meant for the test's request.
        if b"/zookeeper/config/nodes" in frame:
            return True
        xid, opcode = struct.unpack_from(">ii", frame, 4)
        with self._lock:
            self.asked[opcode] += 1
            delay_s = 0.0
            if opcode == self._to_delay[0]:
                delay_s, self._to_delay = self._to_delay[1], (0, 0.0)
            if opcode == self._to_drop:
                self._to_drop = None
                self.lost += 1
                return False
            if opcode == self._to_hang_after:
                self._to_hang_after = None
                self._last_words[number] = xid
            if opcode in self._to_lose:
                self._to_lose = ()
                self._doomed[number] = xid
        time.sleep(delay_s)
        return True

    def _on_reply(self, number: int, frame: bytes) -> bool:
        (xid,) = struct.unpack_from(">i", frame, 4)
        with self._lock:
            if self._last_words.get(number) == xid:
                self.hang()  # This reply is still forwarded, and later frames wait.
            if self._doomed.get(number) != xid:
                return True
            del self._doomed[number]
            self.lost += 1
            self._refusing = self._refuse_after_loss
        return False


def _break(connection: socket.socket) -> None:
    try:
        connection.shutdown(socket.SHUT_RDWR)
    except OSError:
        pass
    connection.close()
