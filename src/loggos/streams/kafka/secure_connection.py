"""A client's connection to a secured broker, from its first byte until the client is admitted.

    ApiVersions ─ SaslHandshake ─ SaslAuthenticate, once or twice ─▶ signed in
         └─ any other request ─▶ anonymous until security is enforced, and disconnected once it is

Until then, requests must be small and there is a deadline. Both limits spare a client that may still turn out to be anonymous.
A client that has begun to sign in never becomes anonymous (safety rule 34).
"""

from __future__ import annotations

import asyncio
import logging
import struct
from collections.abc import Callable, Container, Sequence
from typing import TYPE_CHECKING, Final

from loggos.base.interfaces import Buffer
from loggos.protocols.kafka.schema import messages
from loggos.security.access import SIGN_IN_DEADLINE_MS, AccessControl, Client, TrackedConnection, client_of
from loggos.security.grants import Principal, ResourceType
from loggos.streams.kafka.callers import Caller
from loggos.streams.kafka.connection import FRAME_BYTES, HEAD_BYTES, KafkaConnection, RawRequest
from loggos.streams.kafka.memory_budget import MemoryBudget

if TYPE_CHECKING:
    from loggos.streams.kafka.sasl import Mechanism

logger = logging.getLogger(__name__)

KAFKA_SIGN_IN_BYTES_MAX: Final = 8 << 10  # one request before its client has signed in; real ones have about 200 bytes


def _keys(*names: str) -> frozenset[int]:
    return frozenset([messages()[name, "request"].key for name in names])


_SIZE: Final = struct.Struct(">i")
_SASL_AUTHENTICATE: Final = messages()["SaslAuthenticate", "request"].key
_FETCH: Final = messages()["Fetch", "request"].key
_BEFORE_SIGN_IN: Final = _keys("ApiVersions", "SaslHandshake", "SaslAuthenticate")
_CHANGING_PASSWORDS: Final = _keys("AlterUserScramCredentials")
_SIGN_IN_FRAME_BYTES: Final = range(HEAD_BYTES, KAFKA_SIGN_IN_BYTES_MAX + 1)
_TOKEN_BYTES: Final = range(4, KAFKA_SIGN_IN_BYTES_MAX + 1)  # no mechanism has a shorter message


class RawToken(RawRequest):
    """A SASL message from a client that used SaslHandshake version 0, wrapped so that it is handled like a Kafka request.

    On the wire, it and its response have a length prefix but no Kafka header.
    """

    __slots__ = ()

    def __init__(self, connection: KafkaConnection, frame: memoryview) -> None:
        self.key = _SASL_AUTHENTICATE
        self.version = self.correlation = 0
        self.client = ""
        self.connection = connection
        self.size = len(frame)
        self.body = frame
        self.chunks = None
        self.began_s = 0.0

    def respond(self, chunks: Sequence[Buffer]) -> None:
        """Provide the server's SASL message, or no chunks to send nothing. Call this exactly once."""
        size = sum(map(len, chunks))
        self.chunks = [_SIZE.pack(size), *chunks] if chunks else ()
        self.size += size
        self.connection.on_response(size)


class SecureConnection(KafkaConnection):
    """A Kafka client's connection to a secured broker, which serves requests only once the client is admitted.

    A client is admitted by SASL, or as anonymous where that is allowed. `caller` has its identity, and is None until then.
    `signing_in` holds the server's connections that are not admitted yet, oldest first. `mechanism` is the SASL exchange in
    progress.
    """

    sign_in_deadline_ms = SIGN_IN_DEADLINE_MS

    def __init__(
        self,
        access: AccessControl,
        signing_in: dict[SecureConnection, None],
        on_request: Callable[[RawRequest], None],
        on_closed: Callable[[KafkaConnection], None],
        number: int,
        budget: MemoryBudget,
        pipelined: Container[int],
    ) -> None:
        super().__init__(on_request, on_closed, number, budget, pipelined)
        self.access = access
        self.mechanism: Mechanism | None = None
        self._signing_in = signing_in
        self._tracked: TrackedConnection | None = None
        self._is_finishing = False  # it closes once the pending responses are sent
        if access.is_enforced:
            self._frame_bytes = _SIGN_IN_FRAME_BYTES

    @property
    def client(self) -> Client:
        """The client's address, and whether it uses TLS."""
        return client_of("kafka", self._transport)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Start the deadline for signing in."""
        super().connection_made(transport)
        self._signing_in[self] = None
        self._start_deadline()

    def connection_lost(self, error: Exception | None) -> None:
        """Stop watching the client's rights and its deadline."""
        self._stop_deadline()
        self.access.untrack(self._tracked)
        self._tracked = None  # it refers back to this connection
        super().connection_lost(error)

    def _start_deadline(self) -> None:
        self._deadline = asyncio.get_running_loop().call_later(self.sign_in_deadline_ms / 1000, self._on_deadline)

    def _stop_deadline(self) -> None:
        self._deadline.cancel()
        self._signing_in.pop(self, None)

    def _on_deadline(self) -> None:
        if self._may_be_anonymous():
            self._start_deadline()  # security may be enforced by then
        else:
            self.log_refusal(f"it did not sign in within {self.sign_in_deadline_ms} ms")
            self.evict()

    def _may_be_anonymous(self) -> bool:
        return self.mechanism is None and not self.access.is_enforced

    def log_refusal(self, reason: str, **fields: object) -> None:
        """Log why the client is not admitted."""
        logger.warning("connection refused", {"client": self.host, "port": self.local_address[1], **fields, "why": reason})

    # --- admission --------------------------------------------------------------------------------------------------------------

    def accepts(self, request: RawRequest) -> bool:
        """Return whether a client that has not signed in may send this request.

        The requests that signing in needs are always allowed. Any other is allowed only if the client may be anonymous, and then
        admits it as such.
        """
        if request.key in _BEFORE_SIGN_IN:
            return True
        if self._may_be_anonymous():
            self.admit(self.access.anonymous)
            return True
        self.log_refusal("it did not sign in: set security.protocol=SASL_SSL, with a user and its secret", **request.log_fields())
        return False

    def begin_sasl(self, mechanism: Mechanism, *, uses_raw_tokens: bool) -> None:
        """Expect SASL messages for `mechanism` next: bare frames with `uses_raw_tokens`, else SaslAuthenticate requests."""
        self.mechanism = mechanism
        self._frame_bytes = _TOKEN_BYTES if uses_raw_tokens else _SIGN_IN_FRAME_BYTES
        self._parse = RawToken if uses_raw_tokens else RawRequest

    def admit(self, principal: Principal) -> None:
        """End the sign-in phase of a Kafka connection, and serve the client as `principal`, with that user's current rights."""
        if self._transport.is_closing():
            return
        self._stop_deadline()
        self.mechanism = None
        self._frame_bytes = FRAME_BYTES
        self._parse = RawRequest
        self.caller = Caller(self.access, principal, self.client)
        self.user = principal.name or self.user
        self._tracked = self.access.track(principal, self.caller.client, self._on_rights_changed, self._adopt)

    def _adopt(self, principal: Principal) -> bool:
        """Authorize further requests with the user's changed rights. Return False if the connection must be closed instead.

        It must be if a waiting Fetch could return records that the user may not read any more. Otherwise it stays open, as in
        Kafka, because after a disconnect librdkafka can hang for ever in send_offsets_to_transaction (its issue 5456).
        """
        assert self.caller is not None
        is_fetching = self._in_progress and self._last_key == _FETCH
        if is_fetching and not principal.keeps_rights_of(self.caller.principal, ResourceType.TOPIC, ResourceType.FLEET):
            return False
        self.caller = Caller(self.access, principal, self.caller.client)
        return True

    # --- closing ----------------------------------------------------------------------------------------------------------------

    def _on_rights_changed(self) -> None:
        """Close the connection because its user's credentials or rights have changed, so that the client must sign in again.

        If its request in progress changes a password, it may be the cause, so its response is sent first.
        """
        if self._in_progress and self._last_key in _CHANGING_PASSWORDS:
            self.finish()
        else:
            self.evict()

    def finish(self) -> None:
        """Take no further request, and close the connection after the response to the one in progress."""
        self._is_finishing = True

    def _is_blocked(self) -> bool:
        return self._is_finishing or super()._is_blocked()

    def resume(self) -> None:
        """Continue processing the client's buffered requests after a pause.

        If `finish` has marked the connection for closing and no response is outstanding, close it instead.
        """
        if self._is_finishing and not self._waiting:
            self.close()
        else:
            super().resume()
