"""How a node's changes share log entries, on virtual time."""

import asyncio
from types import SimpleNamespace

import msgspec
import pytest

from loggos.files.change_sender import ChangeSender
from loggos.files.commands import AcquireLease, ChangeBatch
from loggos.files.limits import BATCH_GAP_MS_MAX
from loggos.files.state_machine import BatchReceipt
from loggos.sim.environment.hosts import SimEnvironment

RETURN_MS = 0.1  # from a result to that client's next change


class DelayedLog:
    """Applies each batch after a fixed time."""

    def __init__(self, loop, commit_ms):
        self.loop = loop
        self.commit_ms = commit_ms
        self.receipts = {1: BatchReceipt(1, 1, (0, 0))}
        self.sizes = []

    def subscribe(self, machine, listener):
        self.listener = listener

    def propose(self, machine, command, answer):
        self.loop.call_later(self.commit_ms / 1000, self.apply, msgspec.msgpack.decode(command, type=ChangeBatch))

    def apply(self, batch):
        self.sizes.append(len(batch.changes))
        self.receipts[1] = BatchReceipt(1, 1, (1, batch.serial), (0,) * len(batch.changes))
        self.listener.batch_done(batch.serial)


def batches(counts, commit_ms):
    """Return the sizes of the batches and the total ms, if each client sends its count of changes. The first starts early."""
    with SimEnvironment(1) as env:
        log = DelayedLog(env.loop, commit_ms)
        node = SimpleNamespace(id=1, epoch=1)
        sender = ChangeSender(SimpleNamespace(env=env, log=log, machine=log, config=node, registration=node))

        async def client(number, count):
            for sent in range(count):
                await asyncio.sleep(RETURN_MS / 1000 if number or sent else 0)
                await sender.submit(AcquireLease())

        async def main():
            began_s = env.loop.time()
            await asyncio.gather(*[client(number, count) for number, count in enumerate(counts)])
            return log.sizes, (env.loop.time() - began_s) * 1000

        return env.run(main(), limit_s=10)


def test_a_batch_waits_for_the_clients_of_the_last_one_only_until_they_are_back():
    assert batches([4] + [3] * 31, commit_ms=2) == ([1, 32, 32, 32], pytest.approx(4 * 2 + 3 * RETURN_MS))


def test_a_single_client_never_waits():
    assert batches([3], commit_ms=0.1) == ([1, 1, 1], pytest.approx(3 * 0.1 + 2 * RETURN_MS))


def test_the_wait_for_a_client_that_has_left_is_bounded():
    sizes, total_ms = batches([1] * 32, commit_ms=2)
    assert sizes == [1, 31] and total_ms == pytest.approx(BATCH_GAP_MS_MAX + 2, abs=1.1)


def test_no_wait_is_added_to_a_long_round_trip():
    assert batches([1] * 32, commit_ms=50) == ([1, 31], pytest.approx(2 * 50))
