"""Injects network faults between nodes: a delay, or a partition that isolates one node but keeps its clients connected.

The clusters run in a private network namespace, which leaves the host's network untouched and disappears with its last process.
An nftables rule there redirects the peer ports to a `relay`, so both systems are treated alike and need no configuration for it.
This requires Linux, root, `ip` and `nft`. Without them, the benchmarks report "not measured".
"""

from __future__ import annotations

import ctypes
import json
import os
import shutil
import subprocess
import sys
from types import TracebackType
from typing import Final

import msgspec

from loggos.base.limits import BENCH_STOP_DEADLINE_S
from loggos.bench import relay
from loggos.bench.clusters import Cluster, ClusterError
from loggos.host.processes import child_environment, process_tree

CLONE_NEWNET: Final = 0x40000000
RELAY_PORT: Final = 19_999  # always free in the private namespace
RULES: Final = """
table ip loggos_bench {{
  chain out {{
    type nat hook output priority -100;
    meta mark != {mark} tcp dport {{ {ports} }} redirect to :{relay}
  }}
}}
"""


def unavailable_reason() -> str:
    """Return why a private network namespace cannot be used here, or an empty string if it can."""
    if not sys.platform.startswith("linux") or os.geteuid() != 0:
        return "it needs root on Linux"
    missing = [program for program in ("ip", "nft", "unshare") if shutil.which(program) is None]
    if missing:
        return f"it needs {' and '.join(missing)}: `apt install iproute2 nftables util-linux`"
    rules = RULES.format(mark=relay.MARK, ports="1", relay=RELAY_PORT)
    tried = subprocess.run(["unshare", "-n", "nft", "-f", "-"], input=rules, text=True, capture_output=True, check=False)
    if tried.returncode == 0:
        return ""
    return f"this machine does not permit it: {(tried.stderr.splitlines() or ['unshare failed'])[0]}"


class PeerNetwork:
    """A context manager that moves this thread and its new subprocesses into a private network namespace.

    There, the traffic between nodes passes through a TCP relay that can delay or block it. Enter it before the clusters start,
    and leave it after they stop. It does nothing if there are no clusters.
    """

    def __init__(self, clusters: list[Cluster], delay_ms: float) -> None:
        self.clusters = clusters
        self.delay_ms = delay_ms
        self.process: subprocess.Popen[bytes] | None = None
        self.outside = -1
        self.libc = ctypes.CDLL(None, use_errno=True)

    def __enter__(self) -> PeerNetwork:
        if self.clusters:
            self.outside = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
            self.check(self.libc.unshare(CLONE_NEWNET), "unshare")
            try:
                self.set_up()
            except BaseException:
                self.tear_down()
                raise
        return self

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None) -> None:
        if self.clusters:
            self.tear_down()

    def check(self, result: int, call: str) -> None:
        """Raise ClusterError if a libc call has failed."""
        if result:
            raise ClusterError(f"{call}: {os.strerror(ctypes.get_errno())}")

    def set_up(self) -> None:
        """Bring up the loopback interface, start the TCP relay, and redirect the nodes' peer ports to it with nftables."""
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True, capture_output=True)
        nodes = [(cluster, node) for cluster in self.clusters for node in range(1, len(cluster.addresses) + 1)]
        ports = [str(port) for cluster, node in nodes for port in cluster.peer_ports(node)]
        rules = RULES.format(mark=relay.MARK, ports=", ".join(ports), relay=RELAY_PORT)
        subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True, capture_output=True)
        command = [sys.executable, "-m", "loggos.bench.relay"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=child_environment())
        self.send_command(msgspec.json.encode(relay.RelaySpec(port=RELAY_PORT, delay_ms=self.delay_ms)), "ready")

    def tear_down(self) -> None:
        """Stop the TCP relay process, and return this thread to its original network namespace."""
        if self.process is not None:
            assert self.process.stdin is not None and self.process.stdout is not None
            self.process.stdin.close()
            try:
                self.process.wait(BENCH_STOP_DEADLINE_S)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
            self.process.stdout.close()
        self.check(self.libc.setns(self.outside, CLONE_NEWNET), "setns")
        os.close(self.outside)

    def send_command(self, line: bytes, wanted: str) -> None:
        """Send a JSON line to the TCP relay process. Raises ClusterError unless it answers with the event `wanted`."""
        assert self.process is not None and self.process.stdin is not None and self.process.stdout is not None
        self.process.stdin.write(line + b"\n")
        self.process.stdin.flush()
        answer = self.process.stdout.readline()
        if not answer or json.loads(answer)["event"] != wanted:
            raise ClusterError("the relay between the nodes has failed")

    def cut(self, cluster: Cluster, node: int) -> None:
        """Hold back all traffic between this node and the others. Its clients can still reach it."""
        pids = [process.pid for process in process_tree(cluster.pid_of(node))]
        self.send_command(json.dumps({"cut": pids, "ports": list(cluster.peer_ports(node))}).encode(), "done")

    def heal(self) -> None:
        """End the network partition, and deliver the traffic that was held back during it."""
        self.send_command(b'{"heal": true}', "done")
