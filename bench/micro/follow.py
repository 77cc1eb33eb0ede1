"""Measures how fast a process that follows the log receives the state, and how long the event loops stall meanwhile.

    python -m bench.micro.follow [--nodes 300000]

One node holds a tree of --nodes znodes, and a second process mirrors its coordination state machine over the local socket. The
script prints the MB/s from connecting to the restored state, both by wall time and by CPU time, which other load does not
distort. It also prints the longest iteration of each event loop.
"""

from __future__ import annotations

import argparse
import asyncio
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from bench.micro.apply import build_tree
from loggos.base.ids import NodeId
from loggos.coordination.lock_binding import ResultCodesCodec
from loggos.coordination.state_machine import CoordinationStateMachine
from loggos.host.environment import HostEnvironment
from loggos.host.loop import freeze_gc, run
from loggos.node.config import NodeConfig, Ports
from loggos.node.remote.client import RemoteLog
from loggos.node.remote.mirror import FollowedMachine, StateMachineMirror
from loggos.node.remote.server import LogServer
from loggos.node.startup import ClusterMember

MACHINE = CoordinationStateMachine.ID


def silent(event: str, **fields: Any) -> None: ...


def fatal(error: BaseException) -> None:
    """Exit with the error's message."""
    sys.exit(str(error))


async def follow(path: str) -> None:
    """Copy a node's znode tree over the Unix socket `path`, as a data process copies state.

    Prints the wall and CPU seconds, the longest event loop iteration in seconds, and the number of znodes.
    """
    with tempfile.TemporaryDirectory() as directory:
        machine = CoordinationStateMachine()
        stalls = StallMonitor()
        freeze_gc()  # as a node does
        followed = {MACHINE: FollowedMachine(ResultCodesCodec(), StateMachineMirror(machine))}
        env = HostEnvironment(directory)
        log = RemoteLog(env, path, followed, cluster="bench", node=NodeId(1), name="bench", log=silent, fatal=fatal)
        began = time.monotonic()
        used = time.process_time()
        await log.start()
        print(time.monotonic() - began, time.process_time() - used, stalls.longest_s, len(machine.tree.nodes), flush=True)


class StallMonitor:
    """A repeating 1 ms timer that records the longest time between its runs, to show for how long the event loop was blocked."""

    def __init__(self) -> None:
        self.longest_s = 0.0
        self._last_s = time.monotonic()
        self._next()

    def _next(self) -> None:
        now_s = time.monotonic()
        self.longest_s = max(self.longest_s, now_s - self._last_s)
        self._last_s = now_s
        asyncio.get_running_loop().call_later(0.001, self._next)


async def serve(nodes: int) -> None:
    """Run a server with `nodes` znodes, start a second process that copies them from it, and print the transfer speed."""
    machine = build_tree(nodes).machine
    size_bytes = sum(map(len, machine.snapshot()))
    freeze_gc()
    with tempfile.TemporaryDirectory() as directory:
        env = HostEnvironment(Path(directory) / "data")
        socket_path = str(Path(directory) / "log.sock")
        with socket.create_server(("127.0.0.1", 0)) as free:
            port: int = free.getsockname()[1]
        voters = {"1": f"127.0.0.1:{port}"}
        config = NodeConfig(id=1, voters=voters, data=directory, cluster="bench", ports=Ports(peer=port), insecure=True)
        member = ClusterMember(config, env, lambda: [machine], silent, fatal)
        servers: list[LogServer] = []
        codecs = {MACHINE: ResultCodesCodec()}
        attach = lambda replica: servers.append(LogServer(env, replica, [MACHINE], codecs, cluster="bench", log=silent))
        await member.start(attach)
        await servers[0].start(socket_path)
        stalls = StallMonitor()
        used = time.process_time()
        command = [sys.executable, "-m", "bench.micro.follow", "--follow", socket_path]
        child = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE)
        output, _ = await child.communicate()
        seconds, cpu_s, longest_s, received = map(float, output.split())
        assert received == len(machine.tree.nodes)
        megabytes = size_bytes / 1e6
        print(f"{megabytes:.1f} MB in {seconds:.2f} s: {megabytes / seconds:.0f} MB/s")
        print(f"MB per second of CPU: node {megabytes / (time.process_time() - used):.0f}, process {megabytes / cpu_s:.0f}")
        print(f"longest loop iteration: node {stalls.longest_s * 1e3:.1f} ms, process {longest_s * 1e3:.1f} ms")
        servers[0].stop()
        member.stop()
        await env.close()


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=300_000)
    parser.add_argument("--follow", help=argparse.SUPPRESS)
    options = parser.parse_args()
    run(lambda: follow(options.follow) if options.follow else serve(options.nodes))


if __name__ == "__main__":
    main()
