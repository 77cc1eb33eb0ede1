"""What a record costs in the interpreter alone: three brokers in this process, without a system call per batch.

    python -m loggos.bench.micro.stream [--connections 50] [--size 100] [--records 1] [--batches 20000]

As loggos.bench.micro.slot does it for coordination: network and disk are in memory, and the cell's log is a machine that all brokers
share. Prints the best of several rounds: microseconds of CPU time per batch of so many records, acknowledged by all three
brokers. `--profile` prints where it goes.
"""

from __future__ import annotations

import argparse
import asyncio
import cProfile
import os
import pstats
import struct
import time
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from crc32c import crc32c

from loggos.app.services.streams import Section
from loggos.base.events import RegistrationLive
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, Outcome
from loggos.bench.micro.slot import HOST, MemoryNetwork, MemoryWorld, Pipe
from loggos.host.loop import freeze_gc, run
from loggos.node.config import NodeConfig, Ports
from loggos.node.members.state_machine import Address, MembersStateMachine, Registration, RegistrationState
from loggos.protocols.kafka.codec import writer
from loggos.streams.broker import REPLICAS, Broker
from loggos.streams.kafka.server import KafkaServer
from loggos.streams.log.batch import HEADER
from loggos.streams.machine import StreamsMachine
from loggos.streams.topics.creation import TopicSpec

STAMPS = Stamps(0, 0, 4)
BROKERS = (1, 2, 3)


class BufferedPipe(Pipe):
    """Also for protocols that bring their own buffer."""

    def _deliver(self) -> None:
        protocol: Any = self.other._protocol
        if not hasattr(protocol, "get_buffer"):
            super()._deliver()
            return
        written, self._written = self._written, []
        data = memoryview(written[0] if len(written) == 1 else b"".join(written))
        while data and not self.other._closing:
            buffer = protocol.get_buffer(len(data))
            size = min(len(buffer), len(data))
            buffer[:size] = data[:size]
            protocol.buffer_updated(size)
            data = data[size:]


class BufferedNetwork(MemoryNetwork):
    async def connect(self, host: str, port: int, factory: Any) -> Any:
        loop = asyncio.get_running_loop()
        if port not in self.factories:
            raise ConnectionRefusedError(port)
        ours: Any = factory()
        theirs: Any = self.factories[port]()
        near, far = BufferedPipe(loop, ours, port), BufferedPipe(loop, theirs, port)
        near.other, far.other = far, near
        theirs.connection_made(far)
        ours.connection_made(near)
        return near, ours


class Cell:
    """The log, as a machine that all brokers share: a command is applied at once, and told in the next turn."""

    def __init__(self) -> None:
        self.machine, self.members = StreamsMachine(), MembersStateMachine()
        self.brokers: list[Broker] = []
        self.index = 0

    def propose(self, machine: int, command: bytes, answer: Callable[[Outcome], None] = lambda _: None, **_: Any) -> None:
        self.index += 1
        outcome = self.machine.apply(Index(self.index), STAMPS, command, True)
        asyncio.get_running_loop().call_soon(self._tell, answer, outcome)

    def _tell(self, answer: Callable[[Outcome], None], outcome: Outcome) -> None:
        keys = list(self.machine.topics.partitions.keys())  # a watch is for one follower, and here are three
        answer(outcome)
        for broker in self.brokers:
            broker._reconcile(keys)

    def read_barrier(self, done: Callable[[Index], None]) -> None:
        asyncio.get_running_loop().call_soon(done, Index(self.index))

    def subscribe(self, machine: int, listener: Any) -> None: ...

    cluster_ms = leader = 0

    def site(self, node: int, network: MemoryNetwork) -> Any:
        async def ask(command: Command) -> Outcome:
            done: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
            self.propose(3, command.encoded(), done.set_result)
            return await done

        config = NodeConfig(id=node, voters={str(node): f"{HOST}:1"}, data="", ports=Ports())
        return SimpleNamespace(
            config=config, section=Section(), env=MemoryWorld(network), log=self, machine=self.machine,
            members=self.members, registration=SimpleNamespace(epoch=node, directory=node), propose=ask,
        )  # fmt: skip


async def start(cell: Cell, network: MemoryNetwork) -> None:
    for node in BROKERS:
        addresses = (Address("kafka", f"{HOST}:{100 + node}"), Address(REPLICAS, f"{HOST}:{200 + node}"))
        cell.members.registrations.put(Registration(node, "data", node, node, 1, RegistrationState.LIVE, addresses=addresses))
        cell.machine.topics.handle_event(RegistrationLive(node, "data", node, node))
    for node in BROKERS:
        broker = Broker(cell.site(node, network))
        cell.brokers.append(broker)
        await broker.open()
        await network.listen(HOST, 100 + node, KafkaServer(broker).connection)
        await network.listen(HOST, 200 + node, broker.accept_leader)


def batch(records: int, size: int) -> bytes:
    """As a producer sends it; its records are never looked at."""
    body = bytes(records * size)
    checked = HEADER.pack(0, 0, 0, 2, 0, 0, records - 1, 0, 0, -1, -1, -1, records)[21:] + body
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


class Producer(asyncio.Protocol):
    """Sends one batch after another, each when the last is acknowledged."""

    def __init__(self, frame: bytes, crowd: Crowd) -> None:
        self._frame, self._crowd = frame, crowd

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def send(self) -> None:
        self._transport.write(self._frame)

    def data_received(self, data: bytes) -> None:
        if self._crowd.answered():
            self._transport.write(self._frame)


class Crowd:
    def __init__(self) -> None:
        self.producers: list[Producer] = []
        self.left = self._out = 0
        self._done = asyncio.Event()

    def answered(self) -> bool:
        self.left -= 1
        if self.left >= 0:
            return True
        self._out -= 1
        if not self._out:
            self._done.set()
        return False

    async def run(self, batches: int) -> None:
        self._done.clear()
        self.left, self._out = batches - len(self.producers), len(self.producers)
        for producer in self.producers:
            producer.send()
        await self._done.wait()


def produce_frame(partition: int, records: bytes) -> bytes:
    out = bytearray(struct.pack(">hhih", 0, 9, 1, 1) + b"c\0")
    data = {"index": partition, "records": records}
    writer("Produce", "request", 9)(out, {"acks": -1, "timeout_ms": 1, "topic_data": [{"name": "t", "partition_data": [data]}]})
    return struct.pack(">i", len(out)) + out


async def measure(options: argparse.Namespace) -> None:
    cell, network, crowd = Cell(), BufferedNetwork(), Crowd()
    await start(cell, network)
    await cell.brokers[0].create_topic(TopicSpec("t", options.partitions, 3))
    rows = {row.number: row.leader for row in cell.machine.topics.partitions}
    records = batch(options.records, options.size)
    for number in range(options.connections):
        partition = number % options.partitions
        producer = Producer(produce_frame(partition, records), crowd)
        await network.connect(HOST, 100 + rows[partition], lambda producer=producer: producer)
        crowd.producers.append(producer)
    await asyncio.sleep(0.2)
    await crowd.run(options.batches)
    freeze_gc()
    best = 1e9
    profile = cProfile.Profile()
    for _ in range(options.rounds):
        began = time.process_time()
        if options.profile:
            profile.enable()
        await crowd.run(options.batches)
        profile.disable()
        best = min(best, (time.process_time() - began) / options.batches * 1e6)
    print(f"{options.connections} connections, {options.records} records of {options.size} bytes: {best:.2f} us per batch")
    if options.profile:
        pstats.Stats(profile).sort_stats("tottime").print_stats(45)
    os._exit(0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    defaults = {"connections": 50, "partitions": 6, "size": 100, "records": 1, "batches": 20_000, "rounds": 5}
    for name, default in defaults.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    parser.add_argument("--profile", action="store_true")
    options = parser.parse_args()
    run(lambda: measure(options))


if __name__ == "__main__":
    main()
