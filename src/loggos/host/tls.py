"""TLS between an asyncio transport and a protocol, built on `ssl.SSLObject`.

The event loop's own TLS is not used, for three reasons (docs/decisions/security.md). It hides a connection from the
listener until the handshake is done, so the listener's limits and deadlines would not apply. It leaves the socket's queue out of
the write buffer's size. And it keeps large buffers for the life of a connection.

One object is both sides: the protocol of the socket's transport, and the transport of the application's protocol. Data is
encrypted and decrypted in steps, because OpenSSL's memory buffers never shrink.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final, cast

from loggos.base.interfaces import Buffer

STEP_BYTES: Final = 64 << 10
RECORD_BYTES: Final = 16 << 10  # the most plain text in one TLS record
HANDSHAKE_BYTES_MAX: Final = 1 << 20  # what a peer may send before its handshake is complete
_NOTHING: Final = memoryview(b"")


class TlsConnection(asyncio.Transport, asyncio.Protocol):
    """A connection that `start_tls` encrypts. Until then, and if that is never called, it passes bytes through unchanged.

    A subclass decides when the handshake advances (`handshake_needed`), and learns how it ended.
    """

    def __init__(self, application: asyncio.BaseProtocol) -> None:
        super().__init__()
        self.application = application
        self.tls: ssl.SSLObject | None = None
        self.is_handshaking = False
        self.is_attached = False  # whether the application's `connection_made` was called
        self._deliver: Callable[[], bool] = self._deliver_plain
        self._reads_bytes = False  # the handshake is done, and the application is no BufferedProtocol
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._input = _NOTHING  # received bytes that were passed on to neither OpenSSL nor the application
        self._decrypted: list[bytes] = []  # the start of the next piece for the application
        self._early_output: list[bytes] = []  # written during the handshake
        self._has_sent_hello = False  # this side has sent its first handshake messages, which are the costly ones
        self._is_paused = False
        self._eof_is_pending = False  # the peer has finished sending, but the application has paused
        self._has_ended = False  # the peer has finished sending, and the application knows
        self._is_lingering = False  # after `end_session`

    def attach(self) -> None:
        """Call `connection_made` on the application's asyncio protocol, with this connection as its transport."""
        self.is_attached = True
        self.application.connection_made(self)

    def start_tls(self, context: ssl.SSLContext, *, is_server: bool, server_name: str | None = None) -> None:
        """Encrypt the connection, beginning with the input that was not yet delivered."""
        self._tls_context = context  # OpenSSL may use its SNI callback even after that has switched to another context
        self.tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server, server_hostname=server_name)
        is_buffered = isinstance(self.application, asyncio.BufferedProtocol)
        self._deliver = self._decrypt_into_buffer if is_buffered else self._decrypt_to_bytes
        self.is_handshaking = True

    # --- the handshake ----------------------------------------------------------------------------------------------------------

    def handshake_needed(self) -> None:
        """Called when input for the handshake has arrived. An override may call `advance_handshake` later."""
        self.advance_handshake()

    def handshake_done(self) -> None:
        """Called when the handshake has succeeded."""

    def tls_failed(self, error: ssl.SSLError) -> None:
        """Called when the handshake fails or a record is invalid. The connection is closed afterwards."""

    def advance_handshake(self) -> None:
        """Process the handshake's input. One call may take milliseconds of CPU time."""
        if self.tls is None or not self.is_handshaking or self.socket.is_closing():
            return
        try:
            while self.is_handshaking:
                try:
                    self.tls.do_handshake()
                    self.is_handshaking = False
                except ssl.SSLWantReadError:
                    if not self._feed():
                        break
        except ssl.SSLError as error:
            self._fail(error)
            return
        self._has_sent_hello |= self._outgoing.pending > 0
        self._flush()
        if not self.is_handshaking:
            self._reads_bytes = not isinstance(self.application, asyncio.BufferedProtocol)
            self.writelines(self._early_output)
            self._early_output.clear()
            self.handshake_done()
            self._deliver_all()

    def _fail(self, error: ssl.SSLError) -> None:
        self.tls_failed(error)
        self._flush()  # the alert lets the peer name the cause
        self.socket.abort()

    # --- as the protocol of the socket ------------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.socket = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        """Decrypt input for the application. A small request in one record, the common case, takes as few calls as possible."""
        if not self._reads_bytes or self._input or self._is_paused or self._has_ended or len(data) > STEP_BYTES:
            self.receive_in_steps(data)
            return
        tls, incoming = self.tls, self._incoming
        assert tls is not None
        incoming.write(data)
        try:
            first = tls.read(RECORD_BYTES)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self._fail(error)
        else:
            if not first:
                self._end_of_input()
            elif incoming.pending:
                self._decrypted.append(first)
                self._deliver_all()
            else:
                self.application.data_received(first)  # type: ignore[attr-defined]  # a cast would cost a call per request
        if self._outgoing.pending > STEP_BYTES:  # as in `_deliver_all`
            self.socket.abort()

    def receive_in_steps(self, data: bytes) -> None:
        """Handle input of any size in any state. All input arrives here until the handshake is done."""
        if self._has_ended:  # whatever follows a close_notify is ignored (RFC 8446, section 6.1)
            return
        self._input = memoryview(bytes(self._input) + data if self._input else data)
        if not self.is_handshaking:
            self._deliver_all()
        elif len(self._input) > HANDSHAKE_BYTES_MAX:
            if self._has_sent_hello:  # In TLS 1.3, an upload may follow the client's last handshake message at once.
                self.advance_handshake()
            if self.is_handshaking:
                self.socket.abort()
        else:
            self.handshake_needed()

    def eof_received(self) -> bool:
        # A client may send its last handshake message, a request and its end of file at once. One that has given up earlier must
        # cost no handshake, because in a storm of connections many give up together.
        if self._has_sent_hello:
            self.advance_handshake()
        if self.is_handshaking or self._is_lingering or not self.is_attached:
            return False
        if self._is_paused:  # the application has not seen all input yet
            self._eof_is_pending = True
            return True
        self._end_of_input()
        return True

    def connection_lost(self, error: Exception | None) -> None:
        self._input = _NOTHING
        if self.is_attached:
            self.application.connection_lost(error)
        # Both are reference cycles, which would keep the connection and its buffers in memory (loop.py).
        self.application = asyncio.Protocol()
        self._deliver = lambda: False

    def pause_writing(self) -> None:
        if self.is_attached:
            self.application.pause_writing()

    def resume_writing(self) -> None:
        if self.is_attached:
            self.application.resume_writing()

    # --- input ------------------------------------------------------------------------------------------------------------------

    def _deliver_all(self) -> None:
        """Pass input to the application until none is left, or the application pauses or closes the connection."""
        try:
            while not (self._is_paused or self._has_ended or self.socket.is_closing()) and self._deliver():
                pass
        except ssl.SSLError as error:
            self._fail(error)
        except Exception as error:  # as the loop's transports do; from a callback such as `_resume`, it would stop the node
            asyncio.get_running_loop().call_exception_handler({"message": "a protocol failed on its input", "exception": error})
            self.socket.abort()
        if self._outgoing.pending > STEP_BYTES:  # OpenSSL's own replies, such as to renegotiations, wait for the next write
            self.socket.abort()

    def _feed(self) -> bool:
        """Pass the next chunk of received bytes to OpenSSL, and return whether there was any."""
        if not self._input:
            return False
        self._incoming.write(self._input[:STEP_BYTES])
        self._consume(STEP_BYTES)
        return True

    def _consume(self, size_bytes: int) -> None:
        self._input = self._input[size_bytes:] if size_bytes < len(self._input) else _NOTHING

    def _decrypt_into_buffer(self) -> bool:
        """Decrypt into one buffer of a BufferedProtocol, and return whether it was filled, so that more may be left."""
        tls, incoming = cast(ssl.SSLObject, self.tls), self._incoming
        if not (incoming.pending or self._feed() or tls.pending()):
            return False
        application = cast(asyncio.BufferedProtocol, self.application)
        buffer = memoryview(application.get_buffer(-1))
        filled = 0
        is_closed = False
        while filled < len(buffer) and not is_closed and (incoming.pending or self._feed() or tls.pending()):
            try:
                count = cast(int, tls.read(len(buffer) - filled, buffer[filled:]))
            except ssl.SSLWantReadError:  # the rest of the record has not been fed yet
                continue
            filled += count
            is_closed = not count
        is_full = filled == len(buffer)
        del buffer  # the application may resize its memory
        if filled:
            application.buffer_updated(filled)
        if is_closed:
            self._end_of_input()
        return is_full

    def _decrypt_to_bytes(self) -> bool:
        """Decrypt all input for a Protocol, and pass it on in one piece."""
        tls, incoming = self.tls, self._incoming
        assert tls is not None
        pieces, self._decrypted = self._decrypted, []
        is_closed = False
        while not is_closed and (incoming.pending or (self._input and self._feed())):
            try:
                pieces.append(tls.read(RECORD_BYTES))
            except ssl.SSLWantReadError:
                continue
            is_closed = not pieces[-1]
        if data := b"".join(pieces):
            cast(asyncio.Protocol, self.application).data_received(data)
        if is_closed:
            self._end_of_input()
        return False

    def _deliver_plain(self) -> bool:
        """On a connection without TLS, pass received bytes to the application's protocol, and return whether more are left."""
        data = self._input
        if not data:
            return False
        if isinstance(self.application, asyncio.BufferedProtocol):
            buffer = memoryview(self.application.get_buffer(-1))
            count = min(len(buffer), len(data))
            buffer[:count] = data[:count]
            del buffer
            self._consume(count)
            self.application.buffer_updated(count)
        else:
            self._consume(len(data))
            cast(asyncio.Protocol, self.application).data_received(bytes(data))
        return bool(self._input)

    def _end_of_input(self) -> None:
        if not self._has_ended and not self.socket.is_closing():
            self._has_ended = True
            if not cast(asyncio.Protocol, self.application).eof_received():
                self.close()

    def pause_reading(self) -> None:
        self._is_paused = True
        self.socket.pause_reading()

    def resume_reading(self) -> None:
        if self._is_paused:
            self._is_paused = False
            asyncio.get_running_loop().call_soon(self._resume)

    def _resume(self) -> None:
        """After the application has resumed reading, deliver the input that was buffered while it was paused.

        Reading from the socket resumes only afterwards, so that the buffered input cannot pile up.
        """
        if not self.is_handshaking:
            self._deliver_all()
        if self._is_paused or self.socket.is_closing():
            return
        if self._eof_is_pending:
            self._end_of_input()
        else:
            self.socket.resume_reading()

    def is_reading(self) -> bool:
        return not self._is_paused and not self.socket.is_closing()

    # --- output -----------------------------------------------------------------------------------------------------------------

    def write(self, data: Buffer) -> None:
        tls = self.tls
        if tls is None or self.is_handshaking or not 0 < len(data) <= STEP_BYTES or self.socket.is_closing():
            self.writelines((data,))
            return
        try:
            tls.write(data)
        except ssl.SSLError as error:
            self._fail(error)
        else:
            self.socket.write(self._outgoing.read())

    def writelines(self, buffers: Iterable[Buffer]) -> None:
        if self._is_lingering or self.socket.is_closing():
            return
        if self.tls is None:
            self.socket.writelines(buffers)
        elif self.is_handshaking:
            self._early_output += map(bytes, buffers)
        elif isinstance(buffers, list) and 0 < sum(map(len, buffers)) <= RECORD_BYTES:  # as most messages between nodes are
            self.write(b"".join(buffers))
        else:
            try:
                records = self._encrypt(self.tls, buffers)
            except ssl.SSLError as error:  # for example, the peer has stopped in the middle of a message after the handshake
                self._fail(error)
                return
            if records:
                self.socket.writelines(records)

    def write_messages(self, messages: Iterable[Buffer]) -> None:
        """Like `writelines`, but never put two of the messages into one TLS record."""
        tls = self.tls
        if tls is None or self.is_handshaking or self.socket.is_closing():
            self.writelines(messages)
            return
        records = []
        try:
            for message in messages:
                if len(message) > RECORD_BYTES:
                    records += self._encrypt(tls, (message,))
                else:
                    tls.write(message)
                    records.append(self._outgoing.read())
        except ssl.SSLError as error:
            self._fail(error)
            return
        self.socket.write(b"".join(records))

    def _encrypt(self, tls: ssl.SSLObject, buffers: Iterable[Buffer]) -> list[bytes]:
        """Return the records for these buffers. Small buffers are joined, because each record has a fixed cost."""
        records = []
        small: list[Buffer] = []
        small_bytes = 0
        for buffer in buffers:
            is_small = len(buffer) < RECORD_BYTES
            if is_small:
                small.append(buffer)
                small_bytes += len(buffer)
            if small_bytes >= STEP_BYTES or (small_bytes and not is_small):
                tls.write(b"".join(small))
                records.append(self._outgoing.read())
                small.clear()
                small_bytes = 0
            if not is_small:
                view = memoryview(buffer)
                for start in range(0, len(view), STEP_BYTES):
                    tls.write(view[start : start + STEP_BYTES])
                    records.append(self._outgoing.read())
        if small_bytes:
            tls.write(b"".join(small))
            records.append(self._outgoing.read())
        return records

    def _flush(self) -> None:
        if self._outgoing.pending and not self.socket.is_closing():
            self.socket.write(self._outgoing.read())

    def _send_close_notify(self) -> None:
        if self.tls is not None and not (self.is_handshaking or self._is_lingering or self.socket.is_closing()):
            with suppress(ssl.SSLError):  # raised because the peer's close_notify is not awaited
                self.tls.unwrap()
            self._flush()

    def close(self) -> None:
        self._send_close_notify()
        self.socket.close()

    def end_session(self) -> asyncio.Transport:
        """End TLS, and return the socket's transport. It discards its input, and closes at the end of that."""
        self._send_close_notify()
        if self._has_ended or self._eof_is_pending:
            self.socket.close()
        self._is_lingering = self._has_ended = True
        return self.socket

    def abort(self) -> None:
        self.socket.abort()

    def is_closing(self) -> bool:
        return self.socket.is_closing()

    def can_write_eof(self) -> bool:
        return False

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self.tls if name == "ssl_object" else self.socket.get_extra_info(name, default)

    def get_write_buffer_size(self) -> int:
        return self.socket.get_write_buffer_size()

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self.socket.get_write_buffer_limits()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self.socket.set_write_buffer_limits(high, low)
