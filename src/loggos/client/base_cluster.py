"""The state that Cluster and AsyncCluster share, and the order in which it is closed."""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from loggos.client.connection.session import ClientSession
from loggos.client.locking.context import RecipeContext
from loggos.client.locking.watchdog import LockWatchdog

if TYPE_CHECKING:  # needs a Kafka client
    from loggos.client.streams.topic import BrokerAccess


class BaseCluster(ABC):
    """A session, its background threads, and the Kafka clients that are closed with it."""

    def __init__(
        self,
        session: ClientSession,
        identifier: str,
        kafka: str = "",
        webhdfs: str = "",
        kafka_settings: Mapping[str, Any] | None = None,
    ) -> None:
        self.identifier = identifier
        self._kafka = kafka
        self._webhdfs = webhdfs
        self._kafka_settings = dict(kafka_settings or {})
        self._brokers: BrokerAccess | None = None
        self._session = session  # before any lock, so that pickle raises the session's explanatory error
        self._brokers_lock = threading.Lock()
        self._watchdog = LockWatchdog(session)
        self._context = self._new_context()

    @abstractmethod
    def _new_context(self) -> RecipeContext:
        """Return the context in which recipes run: threads, or an event loop."""

    def _shared_brokers(self) -> BrokerAccess:
        """Return the brokers of all topics. Raises ClientError if confluent-kafka is not installed."""
        from loggos.client.streams.topic import BrokerAccess

        with self._brokers_lock:
            if self._brokers is None:
                self._brokers = BrokerAccess(self._kafka, self._session.kafka_address, self._kafka_settings)
                if self._session.closed:  # nothing would stop a producer that starts after `close`
                    self._brokers.close()
            return self._brokers

    def _close(self) -> None:
        self._session.close()
        self._context.background.close()
        self._watchdog.close()
        if self._brokers is not None:
            self._brokers.close()
