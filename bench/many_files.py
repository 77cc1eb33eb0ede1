"""Measures one node with many small files: the memory of both of its processes, and the time to restart.

    python -m bench.many_files [--files 1000000] [--record bench/RESULTS.md]

The files have 1 KB each, with 1,000 per directory. Each is created by its own request, over 256 connections. The script uses
the test suite's clusters, so it runs only in a checkout.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import psutil
from tests.chaos.files.stores import Stores
from tests.interop.cluster import HOST
from tests.waiting import wait_for

from loggos.bench import host_probe, report
from loggos.host.loop import run
from loggos.node.ports import WEBHDFS

CONNECTIONS, BODY, DEADLINE_S = 256, bytes(1_000), 600
COLUMNS = (
    "step",
    "seconds",
    "bytes per file, control process",
    "bytes per file, data process",
    "block files",
    "MB in block files",
)


def path_of(number: int) -> str:
    return f"/many/{number // 1_000:04}/part-{number:07}.json"


async def fill(port: int, count: int) -> None:
    """Create `count` files over WebHDFS."""
    numbers = iter(range(count))

    async def client() -> None:
        reader, writer = await asyncio.open_connection(HOST, port)
        for number in numbers:
            line = f"PUT /webhdfs/v1{path_of(number)}?op=CREATE&data=true&user.name=admin HTTP/1.1"
            writer.write(f"{line}\r\nHost: {HOST}\r\nContent-Length: {len(BODY)}\r\n\r\n".encode() + BODY)
            head = await reader.readuntil(b"\r\n\r\n")
            assert head.startswith(b"HTTP/1.1 201"), head + await reader.read(1_000)
        writer.close()

    await asyncio.gather(*[client() for _ in range(CONNECTIONS)])


class Steps:
    """Runs the steps of the benchmark, and collects one table row for each."""

    def __init__(self, stores: Stores, count: int) -> None:
        self.stores, self.node, self.count = stores, stores[1], count
        self.rows: list[tuple[str, ...]] = []
        wait_for(stores.is_recovered, "the node can store files")
        self.empty = [process.memory_info().rss for process in self.processes()]

    def processes(self) -> list[psutil.Process]:
        """Return the node's control process and its data process."""
        assert self.node.process is not None
        control = psutil.Process(self.node.process.pid)
        return [control, *control.children()]

    def run(self) -> None:
        send_request, node = self.stores.request, self.node
        is_served = lambda: send_request(1, "GET", path_of(self.count - 1), "OPEN") == (200, BODY)
        node.stop()
        self.step("start without files", node.start, self.stores.is_recovered)
        self.step("create the files", lambda: run(lambda: fill(node.ports.zookeeper + WEBHDFS, self.count)), is_served)
        self.step("served after SIGKILL of the data process", self.processes()[1].kill, is_served)
        self.step("fsck", lambda: None, lambda: json.loads(send_request(1, "GET", "/", "FSCK")[1])["Fsck"]["files"] == self.count)
        node.kill()
        self.step("served after SIGKILL of the node", node.start, is_served)
        self.step("delete: response", lambda: None, lambda: send_request(1, "DELETE", "/many", "DELETE&recursive=true")[0] == 200)
        self.step("delete: space reclaimed", lambda: None, lambda: not self.blocks())

    def blocks(self) -> list[Path]:
        return list((self.node.data / "data" / "blocks").iterdir())

    def step(self, name: str, begin: Callable[[], object], is_done: Callable[[], bool]) -> None:
        """Call `begin`, wait for `is_done`, and record the time, memory and block files."""
        began = time.monotonic()
        begin()
        wait_for(is_done, name, DEADLINE_S)
        took_s, sizes = time.monotonic() - began, [path.stat().st_size for path in self.blocks()]
        grown = [process.memory_info().rss - empty for process, empty in zip(self.processes(), self.empty, strict=True)]
        each = [f"{max(size, 0) / self.count:.0f}" for size in grown]
        self.rows.append((name, f"{took_s:.2f}", *each, str(len(sizes)), f"{sum(sizes) / 1e6:.0f}"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=1_000_000)
    parser.add_argument("--record", type=Path)
    options = parser.parse_args()
    result = report.BenchReport(f"files: {options.files:,} of 1 KB on one node")
    with tempfile.TemporaryDirectory() as directory, Stores.running(Path(directory), nodes=1) as stores:
        result.facts |= host_probe.machine_facts(Path(directory))
        steps = Steps(stores, options.files)
        result.tables.append(report.Table("Resident memory above that of the empty node", COLUMNS, steps.rows))
        result.notes.append("the node is killed while idle; a node that is killed under load also replays up to 8 MB of journal")
        try:
            steps.run()
        finally:
            report.write(result)
    if options.record:
        report.record(result, options.record, f"python -m bench.many_files --files {options.files}".split())


if __name__ == "__main__":
    main()
