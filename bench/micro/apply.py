"""Measures the coordination state machine alone: CPU time per operation, and memory per znode.

    python -m bench.micro.apply [--nodes 200000]

It prints microseconds per operation for commands of 64 requests and of 1, with and without replies. Each result is the best of
several rounds, because noise only adds time. For a tree of --nodes znodes, it then prints the bytes per znode and the time of
a snapshot, a digest and a restore.
"""

from __future__ import annotations

import argparse
import gc
import time
import tracemalloc
from collections.abc import Iterator

from loggos.base.ids import NodeId, SessionId, Stamps
from loggos.coordination.commands import encode_attach, encode_requests
from loggos.coordination.state_machine import CoordinationStateMachine
from loggos.coordination.zookeeper import codec
from loggos.host.loop import freeze_gc
from loggos.node.feature_levels import NEWEST_LEVEL

VALUE = b"v" * 100
OPEN_ACL = codec.encode_acl([codec.Acl(codec.PERM_ALL, b"world", b"anyone")])
ROUNDS = 7


def set_data(xid: int, path: bytes) -> bytes:
    """Encode a setData request."""
    body = codec.encode_buffer(path) + codec.encode_buffer(VALUE) + codec.INT32.pack(-1)
    return codec.encode_request(xid, codec.OP_SET_DATA, body)


def create(xid: int, path: bytes, flags: int = 0) -> bytes:
    """Encode a create request."""
    body = codec.encode_buffer(path) + codec.encode_buffer(VALUE) + OPEN_ACL + codec.INT32.pack(flags)
    return codec.encode_request(xid, codec.OP_CREATE, body)


def delete(xid: int, path: bytes) -> bytes:
    """Encode a delete request."""
    return codec.encode_request(xid, codec.OP_DELETE, codec.encode_buffer(path) + codec.INT32.pack(-1))


class Driver:
    """Applies commands directly to a coordination state machine in one session, and tracks the log index and sequence number."""

    def __init__(self) -> None:
        self.machine = CoordinationStateMachine()
        self.index = 1
        self.sequence = 1
        command = encode_attach(SessionId(0), NodeId(1), 1, 10_000, b"p" * 16, "127.0.0.1")
        attached = self.machine.apply(1, Stamps(1, 1, NEWEST_LEVEL), command, True).attached
        assert attached is not None
        self.session = attached.session

    def commands(self, frames: list[bytes], size: int) -> list[bytes]:
        """Pack encoded ZooKeeper requests into log commands of `size` requests each."""
        commands = []
        for at in range(0, len(frames), size):
            run = frames[at : at + size]
            commands.append(encode_requests(self.session, 1, self.sequence, run))
            self.sequence += len(run)
        return commands

    def apply(self, commands: list[bytes], with_replies: bool) -> float:
        """Apply log commands to the znode state machine, and return the CPU seconds taken. Every operation must succeed.

        With `with_replies`, the state machine also builds the replies for the clients.
        """
        apply = self.machine.apply
        stamps = Stamps(1_700_000_000_000 + self.index, 1, NEWEST_LEVEL)
        began = time.process_time()
        for command in commands:
            outcome = apply(self.index + 1, stamps, command, with_replies)
            self.index += len(outcome.codes)
            assert not any(outcome.codes) and outcome.codes, outcome
        return time.process_time() - began


def measure_operations() -> None:
    """Print the CPU time per operation, for log commands of 64 requests and of 1, with and without building replies."""
    driver = Driver()
    paths = [b"/bench/node-%06d" % number for number in range(10_000)]
    driver.apply(driver.commands([create(1, b"/bench"), *(create(1, path) for path in paths)], 64), False)
    print(f"{'operation':<12}{'per command':>12}{'replies':>9}{'us/op':>9}")
    for name, make in (("setData", set_data), ("create", create), ("delete", delete)):
        for size in (64, 1):
            for with_replies in (False, True):
                best = min(time_round(driver, name, make, paths, size, with_replies) for _ in range(ROUNDS))
                print(f"{name:<12}{size:>12}{'yes' if with_replies else 'no':>9}{best:>9.2f}")


def time_round(driver: Driver, name: str, make: object, paths: list[bytes], size: int, with_replies: bool) -> float:
    """Apply the ZooKeeper operation `name` to each znode in `paths`, and return the CPU microseconds per operation.

    `make` encodes one request, and each log command holds `size` of them. The set of znodes is the same afterwards.
    """
    assert callable(make)
    setup_size = 64
    if name == "create":
        driver.apply(driver.commands([delete(1, path) for path in paths], setup_size), False)
    took = driver.apply(driver.commands([make(7, path) for path in paths], size), with_replies)
    if name == "delete":
        driver.apply(driver.commands([create(1, path) for path in paths], setup_size), False)
    return took * 1e6 / len(paths)


def slice_times(chunks: Iterator[bytes]) -> tuple[list[bytes], list[float]]:
    """Consume a snapshot's iterator, and return its chunks and the CPU seconds that producing each one took."""
    slices: list[bytes] = []
    times: list[float] = []
    while True:
        began = time.process_time()
        chunk = next(chunks, None)
        if chunk is None:
            return slices, times
        times.append(time.process_time() - began)
        slices.append(chunk)


def step_times(machine: CoordinationStateMachine, slices: list[bytes]) -> list[float]:
    """Restore `machine` from a snapshot's chunks, and return the CPU seconds of each incremental step, including the last."""
    steps = machine.restore_steps(slices)
    times: list[float] = []
    while True:
        began = time.process_time()
        try:
            next(steps)
        except StopIteration as stop:
            stop.value()
            return [*times, time.process_time() - began]
        times.append(time.process_time() - began)


def build_tree(nodes: int) -> Driver:
    """Return a `Driver` whose state machine holds `nodes` znodes, about 1,000 per parent."""
    driver = Driver()
    parents = nodes // 1000 + 1
    driver.apply(driver.commands([create(1, b"/d%04d" % parent) for parent in range(parents)], 64), False)
    for first in range(0, nodes, 1000):
        names = range(first, min(nodes, first + 1000))
        driver.apply(
            driver.commands([create(1, b"/d%04d/node-%09d" % (number % parents, number)) for number in names], 1000), False
        )
    return driver


def measure_memory(nodes: int) -> None:
    """Print the memory that one znode takes."""
    tracemalloc.start()
    driver = build_tree(nodes)
    gc.collect()
    print(f"{tracemalloc.get_traced_memory()[0] / nodes:.0f} bytes per znode ({nodes} znodes, 100-byte values, 21-byte paths)")
    tracemalloc.stop()
    del driver


def measure_snapshot(nodes: int) -> None:
    """Print the size and duration of a snapshot of `nodes` znodes."""
    driver = build_tree(nodes)
    gc.collect()
    gc.freeze()
    slices, times = slice_times(driver.machine.snapshot())
    total = sum(map(len, slices))
    print(f"snapshot: {total / 1e6:.1f} MB in {len(slices)} slices, {sum(times):.2f} s; longest slice {max(times) * 1e3:.2f} ms")
    began = time.process_time()
    digest = driver.machine.digest()
    print(f"digest: {time.process_time() - began:.2f} s")
    other = CoordinationStateMachine()
    freeze_gc()  # as a node does
    times = step_times(other, slices)
    print(f"restore: {sum(times):.2f} s in {len(times)} steps; longest step {max(times) * 1e3:.2f} ms")
    assert other.digest() == digest


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=200_000)
    nodes = parser.parse_args().nodes
    measure_operations()
    measure_memory(nodes)
    measure_snapshot(nodes)


if __name__ == "__main__":
    main()
