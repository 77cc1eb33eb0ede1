"""The Kafka server of a secured node: it signs clients in, and authorizes each request before its handler runs.

A node that is not secured uses `KafkaServer` itself, and runs none of this.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, cast

from loggos.base.errors import FrameError
from loggos.base.limits import CONNECTIONS_MAX
from loggos.security.access import AccessControl
from loggos.streams.broker import Broker
from loggos.streams.kafka import acls, sasl, scram_admin
from loggos.streams.kafka.apis import Api
from loggos.streams.kafka.authorization import authorized
from loggos.streams.kafka.connection import KafkaConnection, RawRequest
from loggos.streams.kafka.secure_connection import RawToken, SecureConnection
from loggos.streams.kafka.server import MODULES, KafkaServer

SECURE_MODULES: Final = (sasl, acls, scram_admin)  # their APIs replace those of security.py
SIGNING_IN_SHARE: Final = 4  # connections that have not signed in can displace others only from 1/4 of the limit


def secure_apis() -> list[Api]:
    """Return the definitions of the Kafka APIs that a secured broker serves. Their handlers do not check access rights yet."""
    return list({api.name: api for module in (*MODULES, *SECURE_MODULES) for api in module.APIS}.values())


class SecureKafkaServer(KafkaServer):
    """The Kafka server of a secured broker, which authenticates clients and authorizes requests against the users in `access`.

    Anonymous clients are served too, as long as the cluster does not enforce security.
    """

    connection_type = SecureConnection

    def __init__(
        self, broker: Broker, access: AccessControl, apis: Iterable[Api] | None = None, connections_max: int = CONNECTIONS_MAX
    ) -> None:
        super().__init__(broker, [authorized(api) for api in apis or secure_apis()], connections_max=connections_max)
        self._access = access
        self._signing_in: dict[SecureConnection, None] = {}

    def _make_connection(self, number: int) -> KafkaConnection:
        return self.connection_type(
            self._access, self._signing_in, self.dispatch, self._on_closed, number, self.budget, self._pipelined
        )

    def _evict_idlest(self) -> None:
        """Close one connection to stay within the connection limit: normally the one that has been idle longest.

        If connections that have not signed in exceed their share of the limit, the oldest of those is closed instead, so that
        they cannot crowd out authenticated clients.
        """
        if len(self._signing_in) > self._connections_max // SIGNING_IN_SHARE:
            oldest = next(iter(self._signing_in))
            del self._signing_in[oldest]
            if oldest in self.connections:
                self.connections.move_to_end(oldest, last=False)
        super()._evict_idlest()

    def dispatch(self, request: RawRequest) -> None:
        """Decode a request and call its handler. Raises FrameError if it is malformed, or its client must sign in first."""
        connection = cast(SecureConnection, request.connection)
        if connection.caller is None:
            if isinstance(request, RawToken):
                self._spawner.spawn(self._answer_raw_token(request), "SaslAuthenticate")
                return
            if not connection.accepts(request):
                raise FrameError(f"API {request.key} needs a client that has signed in")
        super().dispatch(request)

    async def _answer_raw_token(self, request: RawToken) -> None:
        try:
            await sasl.answer_raw_token(request)
        except Exception as error:  # a task that raises would stop the process
            self._fail(self._served[request.key], request, error)
