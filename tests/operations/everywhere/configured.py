"""Nodes with configuration files and real data processes, for faults that the clusters of `loggos.testing` cannot have."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace

from loggos.node.ports import KAFKA, WEBHDFS
from tests.chaos.test_disks import ended
from tests.interop.cluster import HOST, Node, ProcessCluster
from tests.operations.everywhere.harness import Watch, watching


def configure(node: Node, text: str) -> None:
    node.config.write_text(node.config.read_text() + text)


def addresses(cluster: ProcessCluster, profile: str = "") -> SimpleNamespace:
    """The cluster as `watching` takes it."""
    scheme = "https" if profile else "http"
    nodes = [{"zookeeper": node.address, "console": f"{scheme}://{HOST}:{node.ports.console}"} for node in cluster.nodes.values()]
    return SimpleNamespace(nodes=nodes, profile=profile)


@contextmanager
def started(cluster: ProcessCluster, *, stores_data: bool = False) -> Iterator[Watch]:
    """Run and watch the nodes, without security."""
    with ended(cluster):
        for node in cluster.nodes.values():
            configure(node, "[security]\nanonymous_admin = true\n")
            if stores_data:
                configure(node, f"[streams]\nport = {node.port + KAFKA}\n[files]\nport = {node.port + WEBHDFS}\n")
            node.start()
        cluster.wait_serving()
        with watching(addresses(cluster)) as watch:
            yield watch
