"""Lets administrative requests see every change that any broker has acknowledged before them.

A client may change a topic through one broker and describe it through another, whose copy of the metadata lags behind. So these
requests first wait for a read barrier. A broker that reaches no quorum answers from the metadata that it has, as Apache Kafka
always does. Metadata requests never wait, because clients need them most during a failover.
"""

from __future__ import annotations

import asyncio
from inspect import isawaitable
from typing import Final, cast

from loggos.streams.broker import Broker
from loggos.streams.kafka.apis import Api, Request, Response

_WAIT_S: Final = 2.0  # outlasts most elections, and is well within clients' timeouts
_ADMIN_APIS: Final = frozenset((
    *("CreateTopics", "CreatePartitions", "DeleteTopics", "DeleteRecords", "DescribeTopicPartitions"),
    *("ElectLeaders", "AlterPartitionReassignments", "ListPartitionReassignments"),
    *("DescribeConfigs", "AlterConfigs", "IncrementalAlterConfigs", "ListConfigResources"),
    *("DescribeClientQuotas", "AlterClientQuotas"),
    *("ListGroups", "DescribeGroups", "ConsumerGroupDescribe", "DeleteGroups", "OffsetDelete"),
    *("ListTransactions", "DescribeTransactions"),
))


class CatchUp:
    """The read barriers of one broker's administrative requests."""

    def __init__(self) -> None:
        self._is_overdue = False  # a barrier took too long, so no request waits until one has passed

    def applied_to(self, api: Api) -> Api:
        """Return the API with a handler that first catches up with the metadata log, if it is an administrative one."""

        async def handler(broker: Broker, request: Request) -> Response:
            await self._wait(broker)
            response = api.handler(broker, request)
            return cast("Response", await response if isawaitable(response) else response)

        return api._replace(handler=handler) if api.name in _ADMIN_APIS else api

    async def _wait(self, broker: Broker) -> None:
        ended = asyncio.Event()

        def end(is_current: bool) -> None:
            self._is_overdue = not is_current
            ended.set()

        broker.read_barrier(end)
        if not self._is_overdue and not ended.is_set():
            timer = broker.context.env.loop.call_later(_WAIT_S, end, False)
            await ended.wait()
            timer.cancel()
