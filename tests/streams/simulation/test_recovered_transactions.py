"""A partition that is ahead of the recovered metadata holds transactions that no coordinator will end."""

from __future__ import annotations

import pytest

from loggos.streams.log.batch_header import TRANSACTIONAL
from loggos.streams.log.markers import Marker, marker_batch
from loggos.streams.topics.table_rows import RECOVERED_PRODUCERS, Counter
from loggos.streams.transactions.commands import AddToTxn, EndTxn, InitProducer
from loggos.streams.transactions.table_rows import ProducerIdentity
from tests.streams.simulation.test_replication import Scene, until
from tests.streams.transactions.test_wire import batch

pytestmark = pytest.mark.slow
OLD, NEW = 7, 1_000  # producer ids from before and after the recovery


def mark_recovered(scene):
    scene.brokers[1].topics.counters.put(Counter(RECOVERED_PRODUCERS, NEW))


def append(scene, records):
    scene.replica(1).append_internal(bytearray(records), lambda reported: None)


def test_an_unknown_transaction_from_before_the_recovery_is_aborted():
    scene = Scene()

    async def scenario():
        mark_recovered(scene)
        await scene.brokers[1].context.propose(InitProducer("listed", 600_000, OLD + 1))
        await scene.brokers[1].context.propose(AddToTxn("listed", ProducerIdentity(OLD + 1, 0), (scene.key,)))
        for producer in (OLD, OLD + 1, NEW):
            append(scene, batch(producer, 0, 0, TRANSACTIONAL))
        for node in (1, 2, 3):
            await until(lambda node=node: scene.replica(node).log.producers.aborted)
            producers = scene.replica(node).log.producers
            assert [aborted.producer for aborted in producers.aborted] == [OLD]
            assert set(producers.open) == {OLD + 1, NEW}

    scene.play(scenario)


def test_the_commit_of_one_transaction_does_not_commit_the_next():
    scene = Scene()

    async def scenario():
        mark_recovered(scene)
        send_request, identity = scene.brokers[1].context.propose, ProducerIdentity(OLD, 0)
        await send_request(InitProducer("x", 600_000, OLD))
        await send_request(AddToTxn("x", identity, (scene.key,)))
        append(scene, batch(OLD, 0, 0, TRANSACTIONAL))
        append(scene, marker_batch(OLD, 0, Marker(True, 1), 1))
        append(scene, batch(OLD, 0, 1, TRANSACTIONAL))
        await send_request(EndTxn("x", identity, True))
        producers = scene.replica(1).log.producers
        await until(lambda: not producers.open)
        assert [(aborted.producer, aborted.first) for aborted in producers.aborted] == [(OLD, 2)]

    scene.play(scenario)
