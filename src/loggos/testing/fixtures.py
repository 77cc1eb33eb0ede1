"""Fixtures that are clusters. Each needs the fixture `loggos_server`, by which the plugin knows the tests that may want one."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, Literal

import pytest

from loggos.testing.cluster import Cluster, Server

Scope = Literal["session", "package", "module", "class", "function"]
CLUSTERS: Final = pytest.StashKey[list[Cluster]]()  # of a test run, those that run


def cluster_fixture(
    nodes: int | None = None, scope: Scope | Callable[..., Scope] = "session", kafka: bool = False, files: bool = False
) -> Any:
    """A fixture: `three_nodes = cluster_fixture(nodes=3, scope="module")` in a conftest.py. Without `nodes` it has as many as the
    option loggos_nodes says. A test may want others: `@pytest.mark.parametrize("three_nodes", [5], indirect=True)`. `kafka`: it
    serves Kafka's clients, too; `files`: those of WebHDFS."""

    @pytest.fixture(scope=scope)
    def cluster(request: pytest.FixtureRequest, loggos_server: Server) -> Iterator[Cluster]:
        """A running Loggos cluster: its addresses, its nodes, its faults."""
        count = getattr(request, "param", nodes) or int(request.config.getini("loggos_nodes"))
        running = request.config.stash.setdefault(CLUSTERS, [])
        with Cluster(loggos_server, count, kafka, files) as found:
            running.append(found)
            yield found
            running.remove(found)

    return cluster
