"""The streams state machine, which combines the tables and commands of topics, groups, transactions and quotas.

They share one state machine so that they change atomically. Deleting a topic hides its offsets and removes it from transactions
in the same log entry, and an offset is committed only if both its group and its transaction allow it
(docs/decisions/streams.md).
"""

from __future__ import annotations

from typing import ClassVar

from loggos.base.events import (
    Event,
    LockBound,
    LockReleased,
    NodeDataAbandoned,
    NodeMaintenanceChanged,
    NodePreferenceChanged,
    NodeRemoved,
    NodeReplaced,
    RegistrationDraining,
    RegistrationFenced,
    RegistrationLive,
    TaskAdmitted,
    TaskEnded,
)
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, CommandHandler, TableStateMachine
from loggos.base.table import Record, Table
from loggos.streams.groups.commands import Groups
from loggos.streams.quotas.commands import Quotas
from loggos.streams.topics.changes import TopicChanges
from loggos.streams.topics.commands import REBALANCE_LEVEL, DropTopic, Topics
from loggos.streams.topics.node_removal import (
    RestartAbandoned,
    abandon_last_copies,
    drop_from_isrs,
    drop_node,
    restart_abandoned,
    track_fenced_brokers,
)
from loggos.streams.transactions.commands import Transactions

STREAMS = 3  # the id of the state machine
LEVEL = 4


class LiveTask(Record, frozen=True):
    """A task of the fleet whose Kafka connections the brokers admit."""

    id: int


class StreamsMachine(TableStateMachine):
    """The replicated state machine that holds the Kafka metadata: brokers, topics, groups, transactions and quotas."""

    ID = STREAMS
    LEVEL = LEVEL
    CONSUMES = (
        RegistrationLive,
        RegistrationDraining,
        RegistrationFenced,
        LockBound,
        LockReleased,
        NodeRemoved,
        NodeReplaced,
        NodeDataAbandoned,
        NodeMaintenanceChanged,
        NodePreferenceChanged,
        TaskAdmitted,
        TaskEnded,
    )

    GROUPS: ClassVar[type[Groups]] = Groups

    def __init__(self) -> None:
        self.topics = Topics()
        self.groups = self.GROUPS(self.topics)
        topics = (self.topics.brokers, self.topics.topics, self.topics.partitions, self.topics.counters)
        self.transactions = Transactions(self.topics, self.groups)
        rules: dict[type[Command], CommandHandler] = {**self.topics.rules, **TopicChanges(self.topics).rules, **self.groups.rules}
        rules.update(self.transactions.rules)
        rules[DropTopic] = self._drop_topic
        rules[RestartAbandoned] = self._restart_abandoned
        self.quotas = Quotas()
        rules.update(self.quotas.rules)
        tables = (*topics, *self.groups.tables, *self.transactions.tables, self.quotas.quotas, self.topics.broker_settings)
        self.tasks: Table[int, LiveTask] = Table(LiveTask, lambda task: task.id)
        appended = (self.topics.fenced_brokers, self.tasks, self.topics.maintenance, self.groups.settings.table)
        super().__init__((*tables, *appended, self.topics.preferred), rules)

    def _drop_topic(self, command: DropTopic, index: Index, stamps: Stamps) -> int:
        dropped = self.topics.rules[DropTopic](command, index, stamps)
        self.transactions.topic_dropped(command.id, stamps)
        return dropped

    def _restart_abandoned(self, command: RestartAbandoned, index: Index, stamps: Stamps) -> int:
        return restart_abandoned(self.topics, command.brokers)

    def handle_event(self, index: Index, stamps: Stamps, event: Event) -> bool:
        """Apply an event of another state machine about a broker's registration, a removed or replaced node, a lock or a task.

        Return whether it changed the state.
        """
        if isinstance(event, TaskAdmitted):
            self.tasks.put(LiveTask(event.task))
            return True
        if isinstance(event, TaskEnded) and event.task in self.tasks:
            self.tasks.drop(event.task)
            return True
        if isinstance(event, NodeRemoved):
            drop_node(self.topics, event.node)
            return True
        if isinstance(event, NodeReplaced):
            drop_from_isrs(self.topics, event.node)
            return True
        if isinstance(event, NodeDataAbandoned):
            abandon_last_copies(self.topics, event.node)
            return True
        if stamps.level >= REBALANCE_LEVEL and isinstance(event, RegistrationLive | RegistrationFenced):
            track_fenced_brokers(self.topics, event)
        return self.topics.handle_event(event) or self.transactions.handle_event(event, stamps)
