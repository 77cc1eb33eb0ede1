"""Real clusters for tests: pytest fixtures, and `start_cluster` for other uses.

With Loggos installed, a test requests a cluster by a fixture's name:

    def test_report(zookeeper_hosts):                 # "127.0.0.1:23170": for kazoo, loggos.connect and every other client
        run_report(zookeeper_hosts)

    @pytest.mark.parametrize("loggos_cluster", [3], indirect=True)
    def test_fail_over(loggos_cluster):
        loggos_cluster.faults.kill(loggos_cluster.leader())

To define more fixtures, write `three_nodes = cluster_fixture(nodes=3, scope="module")` in a conftest.py. See
docs/guides/testing.md. This module is cheap to import, because the node's code is loaded in a separate process.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from loggos.testing.cluster import Cluster, ClusterFailure, Faults, start_cluster

if TYPE_CHECKING:
    from loggos.testing.fixtures import cluster_fixture, postgres_fixture, s3_fixture

__all__ = ["Cluster", "ClusterFailure", "Faults", "cluster_fixture", "postgres_fixture", "s3_fixture", "start_cluster"]


def __getattr__(name: str) -> Any:
    """Import the functions that define fixtures lazily, so that `start_cluster` works without pytest."""
    if name in __all__:
        return getattr(import_module("loggos.testing.fixtures"), name)
    raise AttributeError(f"module 'loggos.testing' has no attribute {name!r}")
