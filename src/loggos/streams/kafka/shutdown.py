"""The controlled shutdown of a broker.

A batch that is appended but not acknowledged when the leader changes gets an error, although it may survive. A producer without
idempotence would then write it twice. So the broker first holds further requests and completes the Produce requests in progress.
The held requests are answered once the other brokers lead, with the error that sends their clients there.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from loggos.base.interfaces import Server
from loggos.base.stopping import PARTITION_LEADERS_S, REQUESTS_S, wait_until
from loggos.protocols.kafka.schema import messages
from loggos.streams.broker import Broker
from loggos.streams.kafka.server import KafkaServer
from loggos.streams.topics.controller import movable_leaderships

logger = logging.getLogger(__name__)


class BrokerShutdown:
    """The two steps in which a broker stops. `can_commit()` is False if the metadata log has no quorum."""

    def __init__(self, broker: Broker, server: KafkaServer, listening: Server, can_commit: Callable[[], bool]) -> None:
        self._broker = broker
        self._connections = server.connections
        self._listening = listening
        self._can_commit = can_commit

    async def finish_produces(self) -> None:
        """Take no further connections or requests, and wait for the Produce requests in progress."""
        self._listening.close()
        for connection in self._connections:
            connection.hold()
        produce = messages()["Produce", "request"].key
        await wait_until(lambda: not any(each.is_handling(produce) for each in self._connections), REQUESTS_S)

    async def hand_over(self) -> None:
        """Wait for other brokers to lead, and answer the remaining requests. The broker's registration must be draining."""
        broker = self._broker
        movable = partial(movable_leaderships, broker.topics, broker.node)
        if not await wait_until(lambda: not self._can_commit() or not movable(), PARTITION_LEADERS_S):
            logger.warning("stopping before all partitions have another leader", {"partitions": movable()})
        broker.end_fetch_waits()
        for connection in list(self._connections):
            connection.take_held_requests()
        if not await wait_until(lambda: not any(each.has_unsent_responses for each in self._connections), REQUESTS_S):
            logger.warning("stopping with unanswered Kafka requests")
