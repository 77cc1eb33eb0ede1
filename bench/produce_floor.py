"""Lower bounds for Produce and Fetch: bare Python that makes only the necessary system calls and checksums.

The reasons are in docs/decisions/performance.md.

    python bench/produce_floor.py DIRECTORY

A leader and two followers exchange requests of a fixed size over loopback. They parse nothing, have no threads, and sync before
they acknowledge. The leader takes all waiting requests as one group. This needs Linux.
"""

from __future__ import annotations

import mmap
import os
import select
import socket
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial

from crc32c import crc32c

SECTOR_BYTES = 512
JOURNAL_BYTES = 1 << 20
BATCH_RECORDS = 60  # of 16 KB, in a batch of 1 MB
BATCH_BYTES = BATCH_RECORDS << 14
MEMORY = memoryview(mmap.mmap(-1, JOURNAL_BYTES, flags=mmap.MAP_PRIVATE))
Server = Callable[[], None]


def connection() -> tuple[socket.socket, socket.socket]:
    """Return both ends of a TCP connection."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        ends = socket.create_connection(listener.getsockname()), listener.accept()[0]
    for end in ends:
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return ends


class Replica:
    """One replica's file, written with direct I/O. Small groups overwrite a journal, and large ones are appended."""

    def __init__(self, directory: str) -> None:
        self._file = os.open(directory, os.O_TMPFILE | os.O_RDWR | os.O_DIRECT)
        self._end = os.pwritev(self._file, [MEMORY], 0, os.RWF_DSYNC)

    def _store(self, size: int) -> None:
        crc32c(MEMORY[:size])
        position = self._end if size >= BATCH_BYTES else self._end % (JOURNAL_BYTES // 2)
        self._end += os.pwritev(self._file, [MEMORY[: size + -size % SECTOR_BYTES]], position, os.RWF_DSYNC)

    def follow(self, leader: socket.socket) -> None:
        """Store and acknowledge groups, each of which starts with its size."""
        while received := leader.recv_into(MEMORY):
            size = int.from_bytes(MEMORY[:4])
            if received < size:
                leader.recv_into(MEMORY[received:size], 0, socket.MSG_WAITALL)
            self._store(size)
            leader.send(b".")

    def lead(self, clients: list[socket.socket], followers: list[socket.socket], request_bytes: int) -> None:
        """Replicate, store and answer requests until a client shuts its connection down."""
        while True:
            ready = select.select(clients, [], [])[0]
            size = sum([client.recv_into(MEMORY, request_bytes, socket.MSG_WAITALL) for client in ready])
            if not size:
                break
            MEMORY[:4] = size.to_bytes(4)
            for follower in followers:
                follower.sendall(MEMORY[:size])
            self._store(size)
            for follower in followers:
                follower.recv(1)
            for client in ready:
                client.send(b".")
        for follower in followers:
            follower.shutdown(socket.SHUT_WR)


def measure(servers: list[Server], clients: list[socket.socket], sizes: tuple[int, int], rounds: int, pause_s: float = 0) -> str:
    """Fork the servers, exchange requests and responses of these sizes with them, and describe the cost."""
    children = []
    for serve in servers:
        if not (child := os.fork()):
            serve()
            os._exit(0)
        children.append(child)
    seconds = []
    for _ in range(rounds):
        time.sleep(pause_s)
        began = time.perf_counter()
        for client in clients:
            client.sendall(MEMORY[: sizes[0]])
        for client in clients:
            client.recv_into(MEMORY, sizes[1], socket.MSG_WAITALL)
        seconds.append(time.perf_counter() - began)
    clients[0].shutdown(socket.SHUT_WR)
    cpu_s = sum([sum(os.wait4(child, 0)[2][:2]) for child in children])
    records = rounds * len(clients) * (BATCH_RECORDS if BATCH_BYTES in sizes else 1)
    return f"{cpu_s / records * 1e6:.1f} µs of server CPU per record, p50 {statistics.median(seconds) * 1e3:.2f} ms per round"


def produce(directory: str, connections: int, request_bytes: int, rounds: int, pause_s: float = 0) -> str:
    """Measure replicated writes."""
    clients, accepted = map(list, zip(*[connection() for _ in range(connections)], strict=True))
    links = [connection() for _ in range(2)]
    leader = partial(Replica(directory).lead, accepted, [near for near, _ in links], request_bytes)
    followers = [partial(Replica(directory).follow, far) for _, far in links]
    return measure([leader, *followers], clients, (request_bytes, 1), rounds, pause_s)


def consume(directory: str, rounds: int, *, uses_sendfile: bool) -> str:
    """Measure reads from the page cache."""
    client, accepted = connection()

    def serve() -> None:
        for position in range(0, rounds * BATCH_BYTES, BATCH_BYTES):
            accepted.recv(1)
            if uses_sendfile:
                os.sendfile(accepted.fileno(), file.fileno(), position, BATCH_BYTES)
            else:
                os.preadv(file.fileno(), [MEMORY[:BATCH_BYTES]], position)
                accepted.sendall(MEMORY[:BATCH_BYTES])

    with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
        file.writelines([MEMORY[:BATCH_BYTES]] * rounds)
        return measure([serve], [client], (1, BATCH_BYTES), rounds)


if __name__ == "__main__":
    print("one-record batches, 50 connections:", produce(sys.argv[1], 50, 220, 300))
    print("a lone record of 1 KB:", produce(sys.argv[1], 1, 1_150, 1_000, 0.0005))
    print("produce 16 KB:", produce(sys.argv[1], 1, BATCH_BYTES, 150))
    print("consume 16 KB:", consume(sys.argv[1], 200, uses_sendfile=False))
    print("consume 16 KB by sendfile:", consume(sys.argv[1], 200, uses_sendfile=True))
