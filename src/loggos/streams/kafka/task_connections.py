"""Closes the Kafka connections of fleet tasks that have ended, where a client names its task by its client id.

A secured broker also knows a task by its password, and closes its connections like those of a removed user.
"""

from __future__ import annotations

from weakref import WeakKeyDictionary

from loggos.base.ids import Index
from loggos.base.task_identity import TASK_CLIENT_PREFIX, parse_task
from loggos.node.log_listeners import BaseLogListener
from loggos.security.log_topics import SHIPPER_CLIENT_ID
from loggos.security.node_location import LOCAL_CLIENT_ID
from loggos.streams.broker import Broker
from loggos.streams.kafka.connection import KafkaConnection
from loggos.streams.state_machine import STREAMS


class TaskConnections(BaseLogListener):
    """The connections whose clients have named a task. It follows the log only once there has been one."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._tasks: WeakKeyDictionary[KafkaConnection, int] = WeakKeyDictionary()
        self._changed: dict[int, None] | None = None

    def admit(self, connection: KafkaConnection, client_id: str) -> None:
        """Tie a connection to the task that `client_id` names, if any, and close it if this broker knows no such live task."""
        task = parse_task(client_id.removeprefix(TASK_CLIENT_PREFIX)) if client_id.startswith(TASK_CLIENT_PREFIX) else 0
        connection.is_on_node = bool(task) or client_id in (LOCAL_CLIENT_ID, SHIPPER_CLIENT_ID)
        if not task:
            return
        if task not in self._broker.machine.tasks:  # if the broker only lags behind, the client's next attempt succeeds
            connection.evict()
            return
        self._tasks[connection] = task
        if self._changed is None:
            self._changed = self._broker.machine.tasks.watch()
            self._broker.context.log.subscribe(STREAMS, self)

    def batch_done(self, index: Index) -> None:
        if self._changed:
            self._changed.clear()
            self.restored()

    def restored(self) -> None:
        for connection, task in list(self._tasks.items()):
            if task not in self._broker.machine.tasks:
                del self._tasks[connection]
                connection.evict()
