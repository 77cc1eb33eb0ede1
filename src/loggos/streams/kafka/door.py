"""Where Kafka's clients come in: each request goes to who answers its API, in a version that is offered.

A newcomer is never refused: where there is no place left, the connection whose last request is the longest ago is closed. Clients
open such a one again when they need it.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Awaitable, Iterable, Mapping
from functools import partial
from inspect import iscoroutinefunction
from itertools import count
from typing import Any, cast

from loggos.base.errors import FrameError, NotReadyError, OverloadedError
from loggos.base.limits import CONNECTIONS_MAX
from loggos.base.ports import Buffer
from loggos.streams.broker import Broker
from loggos.streams.errors import Code
from loggos.streams.kafka import (
    access,
    cluster,
    configs,
    consumer_groups,
    consuming,
    group_admin,
    groups,
    offsets,
    producing,
    quotas,
    replicas,
    topics,
    transaction_admin,
    transactions,
)
from loggos.streams.kafka.apis import Answer, Api, Ask, Later
from loggos.streams.kafka.codec import after_tags, reader, writer
from loggos.streams.kafka.connection import Connection, Request
from loggos.streams.kafka.holding import Holding
from loggos.streams.kafka.room import Room
from loggos.streams.kafka.schema import Message, messages

logger = logging.getLogger(__name__)

API_VERSIONS = "ApiVersions"
FEATURES = {  # by which clients choose between protocols
    "supported_features": [{"name": "transaction.version", "min_version": 0, "max_version": 2}],
    "finalized_features_epoch": 1,
    "finalized_features": [{"name": "transaction.version", "min_version_level": 2, "max_version_level": 2}],
}
NO_TAGS = b"\0"  # at the end of a flexible header
MODULES = (
    access,
    cluster,
    configs,
    consumer_groups,
    consuming,
    group_admin,
    groups,
    offsets,
    producing,
    quotas,
    replicas,
    topics,
    transaction_admin,
    transactions,
)


class Served:
    """One API with its messages."""

    __slots__ = ("api", "is_async", "request", "response")

    def __init__(self, api: Api) -> None:
        self.api = api
        self.is_async = iscoroutinefunction(api.answer)
        self.request: Message = messages()[api.name, "request"]
        self.response: Message = messages()[api.name, "response"]


class Door:
    """`Connection`s are made by `connection`, and there are never more than `connections_max`."""

    def __init__(
        self, broker: Broker, apis: Iterable[Api] | None = None, room: Room | None = None, connections_max: int = CONNECTIONS_MAX
    ) -> None:
        self._broker, self._spawner = broker, broker.site.world.spawner
        self._clock = broker.site.world.clock
        self._holding = Holding(broker.machine.quotas, self._clock)
        served = [Served(api) for api in (apis or [api for module in MODULES for api in module.APIS])]
        self._served = {each.request.key: each for each in served}
        self._served[messages()[API_VERSIONS, "request"].key] = Served(Api(API_VERSIONS, range(5), self._api_versions))
        self._pipelined = {each.request.key for each in served if each.api.is_pipelined}
        self.connections: OrderedDict[Connection, None] = OrderedDict()  # the last one asked last
        self._connections_max, self.displaced = connections_max, 0
        self._numbers = count(1)
        self.room = room or Room()

    def connection(self) -> Connection:
        connection = Connection(self.take, self._gone, next(self._numbers), self.room, self._pipelined)
        self.connections[connection] = None
        if len(self.connections) > self._connections_max:
            self._displace()
        return connection

    def _displace(self) -> None:
        oldest, _ = self.connections.popitem(last=False)
        if not self.displaced:
            logger.warning("more than %d Kafka clients: who was silent for longest makes way", self._connections_max)
        self.displaced += 1
        oldest.evict()

    def _gone(self, connection: Connection) -> None:
        self.connections.pop(connection, None)

    # --- requests ------------------------------------------------------------------------------------------------------------

    def take(self, request: Request) -> None:
        """FrameError: it cannot be read, or is of an API or a version that was not offered."""
        self.connections.move_to_end(request.connection)
        served = self._served.get(request.key)
        if served is None or request.version not in served.api.versions:
            if served is None or served.api.name != API_VERSIONS:
                raise FrameError(f"API {request.key} is not offered in version {request.version}")
            self._answer(served, request, 0, {"error_code": Code.UNSUPPORTED_VERSION, "api_keys": [self._offered(served)]})
            return
        began_s = self._clock.monotonic() if self._holding.is_needed else 0.0
        ask = Ask(self._message(served, request), request.version, request.client, request.connection)
        try:
            self._ask(served, request, ask)
        except Exception as error:
            self._fail(served, request, error)
        if began_s:
            self._holding.took(request, began_s)

    def _ask(self, served: Served, request: Request, ask: Ask) -> None:
        if served.is_async:  # the task calls the handler, because a shutdown may cancel it before it starts
            self._spawner.spawn(self._answer_later(served, request, ask), served.api.name)
            return
        answer = cast("Answer | Later", served.api.answer(self._broker, ask))
        if isinstance(answer, Later):
            answer.then(partial(self._answer, served, request, request.version))
        else:
            self._answer(served, request, request.version, answer)

    def _fail(self, served: Served, request: Request, error: Exception) -> None:
        """The client is sent away; others go on. What is no error of ours ends like that, too: clients try again elsewhere."""
        request.connection.close()
        if not isinstance(error, NotReadyError | OverloadedError):
            what = f"{served.api.name} {request.version} from {request.connection.host} failed"
            self._broker.site.world.loop.call_exception_handler({"message": what, "exception": error})

    def _message(self, served: Served, request: Request) -> object:
        body = after_tags(request.body) if request.version >= served.request.flexible_from else request.body
        read = served.api.read
        return read(body, request.version) if read else reader(served.api.name, "request", request.version)(body)

    async def _answer_later(self, served: Served, request: Request, ask: Ask) -> None:
        try:
            answer = await cast("Awaitable[Answer]", served.api.answer(self._broker, ask))
            self._answer(served, request, request.version, answer)
        except Exception as error:
            self._fail(served, request, error)

    def _answer(self, served: Served, request: Request, version: int, answer: Answer) -> None:
        chunks = self._written(served, version, answer) if answer is not None else []
        if self._holding.is_needed:
            wait_ms = self._holding.answered(served.api.name, request, answer, sum(map(len, chunks)))
            if wait_ms and answer is not None:
                chunks = self._written(served, version, {**answer, "throttle_time_ms": wait_ms})
        if answer is None:
            request.answer(())
            return
        has_tags = version >= served.response.flexible_from and served.api.name != API_VERSIONS
        request.answer([NO_TAGS, *chunks] if has_tags else chunks)

    def _written(self, served: Served, version: int, answer: Mapping[str, Any]) -> list[Buffer]:
        if served.api.write is not None:
            return served.api.write(answer, version)
        out = bytearray()
        writer(served.api.name, "response", version)(out, answer)
        return [out]

    # --- what is offered -----------------------------------------------------------------------------------------------------

    def _api_versions(self, broker: Broker, ask: Ask) -> Answer:
        return {"api_keys": [self._offered(self._served[key]) for key in sorted(self._served)], **FEATURES}

    def _offered(self, served: Served) -> dict[str, int]:
        versions = served.api.told or served.api.versions
        return {"api_key": served.request.key, "min_version": versions[0], "max_version": versions[-1]}
