"""What is answered to which request. Each module of this folder that answers some says so in its `APIS`; server.py knows them all.

    async def delete_topics(broker: Broker, ask: Ask) -> Answer:
        return {"responses": [await ... for topic in ask.message.topics]}

    APIS = (Api("DeleteTopics", range(1, 7), delete_topics),)

`ask.message` has the fields of all versions; what an answer holds and its version lacks is left out (codec.py). Where there is no
need to wait, a plain function answers at once, which is cheaper.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from loggos.base.interfaces import Buffer
from loggos.streams.kafka.connection import KafkaConnection

if TYPE_CHECKING:
    from loggos.streams.broker import Broker

Response = Mapping[str, Any] | None  # None: the client wants none


class Request(NamedTuple):
    """`client`: how it calls itself."""

    message: Any
    version: int
    client: str
    connection: KafkaConnection


class DeferredResponse:
    """An answer that is given when something has happened: cheaper than a coroutine that waits for it."""

    __slots__ = ("_response", "_callback")

    def __init__(self) -> None:
        self._response: Response = None
        self._callback: Callable[[Response], None] | None = None

    def complete(self, response: Response) -> None:
        """Once."""
        if self._callback is None:
            self._response, self._callback = response, _already_completed
        else:
            self._callback(response)

    def then(self, then: Callable[[Response], None]) -> None:
        if self._callback is None:
            self._callback = then
        else:
            then(self._response)


def _already_completed(answer: Response) -> None:
    raise AssertionError("a request is answered once")


Handler = Callable[["Broker", Request], Response | Awaitable[Response] | DeferredResponse]


class Api(NamedTuple):
    """`versions`: those that are answered. `told`: those that clients hear of, where that is more. `read`, `write`: codecs of its
    own, where the general one is too slow. `is_pipelined`: the handler applies requests in the order in which it gets them,
    so the next one of a connection may start before the previous one is answered."""

    name: str
    versions: range
    handler: Handler
    read: Callable[[Buffer, int], Any] | None = None
    write: Callable[[Mapping[str, Any], int], list[Buffer]] | None = None
    advertised: range | None = None
    is_pipelined: bool = False
