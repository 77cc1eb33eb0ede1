"""One user's connections to the cluster's services. The console has no other way to reach the cluster (S10)."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import cached_property
from typing import Any, Final

from loggos.client.admin_api import AdminClient, AdminError, open_connection
from loggos.client.cluster import Cluster, connect
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.fleet.api import FleetClient
from loggos.protocols.kafka.client import Kafka
from loggos.security.basic_auth import format_basic
from loggos.security.profile import Profile

CALL_TIMEOUT_S: Final = 8.0


class Clients:
    """Opens connections on first use, for any thread. `hosts` are ZooKeeper addresses, and `consoles` the nodes' HTTP ports."""

    def __init__(self, hosts: str, consoles: tuple[str, ...], profile: Profile | None) -> None:
        self.hosts = hosts
        self.consoles = consoles
        self.profile = profile
        self.admin = AdminClient(consoles, profile)
        self._cluster: Cluster | None = None
        self._lock = threading.Lock()

    @property
    def cluster(self) -> Cluster:
        """The user's ZooKeeper session."""
        with self._lock:
            if self._cluster is None:
                self._cluster = connect(self.hosts, connect_timeout=CALL_TIMEOUT_S, profile=self.profile or False)
            return self._cluster

    @cached_property
    def files(self) -> LoggosFileSystem:
        """The cluster's files."""
        return LoggosFileSystem(self.hosts, timeout=CALL_TIMEOUT_S, profile=self.profile or False)

    @contextmanager
    def kafka(self) -> Iterator[Kafka]:
        """Lend connections to the brokers to the calling thread."""
        with Kafka(self.cluster._session.kafka_address(), CALL_TIMEOUT_S, self.profile) as kafka:
            yield kafka

    @contextmanager
    def fleet(self) -> Iterator[FleetClient]:
        """Lend a client of the fleet to the calling thread."""
        with FleetClient(self.hosts, self.profile) as fleet:
            yield fleet

    def node_page(self, path: str, console: str = "") -> Any:
        """Return a JSON page, such as /status, of the node with the HTTP address `console`, or else of any node."""
        headers = {"Authorization": format_basic(self.profile.user, self.profile.secret)} if self.profile else {}
        with closing(open_connection(console or self.consoles[0], self.profile.ssl_context() if self.profile else None)) as node:
            node.request("GET", path, headers=headers)
            response = node.getresponse()
            if response.status != 200:
                raise AdminError(response.read().decode(), response.status)
            return json.loads(response.read())

    def close(self) -> None:
        """Close all connections."""
        if self._cluster is not None:
            self._cluster.close()
