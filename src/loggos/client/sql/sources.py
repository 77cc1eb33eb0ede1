"""Where a query's data is, and as which user it is read. Nothing is contacted until a statement needs it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from loggos.base.addresses import join_address
from loggos.client.admin_api import AdminClient, describe_connect_error, describe_failures
from loggos.client.errors import ConnectError, SqlError
from loggos.client.fleet.api import FleetClient
from loggos.client.fleet.discovery import read_settings, split_cluster
from loggos.protocols.kafka.client import Kafka
from loggos.security.kafka_settings import librdkafka_settings

if TYPE_CHECKING:
    from loggos.client.base_cluster import BaseCluster
    from loggos.client.files.filesystem import LoggosFileSystem
    from loggos.security.profile import Profile


class Sources:
    """The clients of one cluster. `cluster` has its ZooKeeper addresses, and is empty if there are only Kafka brokers.

    `brokers()` returns the bootstrap servers. The remaining arguments pass on what an existing client has been configured with.
    $LOGGOS_PROFILE is never used.
    """

    def __init__(
        self,
        cluster: str,
        profile: Profile | None,
        brokers: Callable[[], str] | None = None,
        *,
        kafka_settings: Mapping[str, Any] | None = None,
        files: Callable[[], LoggosFileSystem] | None = None,
        client: BaseCluster | None = None,
    ) -> None:
        self.cluster = cluster
        self.brokers = brokers or self._find_brokers
        self.kafka_settings = librdkafka_settings(profile) if kafka_settings is None else kafka_settings
        self.files = files or self._new_file_system
        self._profile = profile
        self._client = client
        self._opened = ExitStack()

    def close(self) -> None:
        """Close the ZooKeeper session, if this object opened one."""
        self._opened.close()

    def kafka(self) -> Kafka:
        """Return a new Kafka admin client, for a `with` block. Raises SqlError if it would lack the consumers' TLS."""
        if self._profile is None and "ssl" in str(self.kafka_settings.get("security.protocol", "")).lower():
            raise SqlError("listing topics and groups over TLS needs a profile: pass profile=, or query topics by name")
        return Kafka(self.brokers(), profile=self._profile)

    def fleet(self) -> FleetClient:
        """Return a new client of the fleet, for a `with` block."""
        return FleetClient(self._addresses(), self._profile)

    def admin(self) -> AdminClient:
        """Return a client of the nodes' admin API."""
        found = self._setting("consolePort", "the admin API")
        return AdminClient([join_address(host, int(port)) for host, port in found], self._profile)

    def client(self) -> BaseCluster:
        """Return a client with a ZooKeeper session, which the catalog of tables needs."""
        from loggos.client.cluster import connect

        if self._client is None:
            self._client = self._opened.enter_context(connect(self._addresses(), profile=self._profile or False))
        return self._client

    def _new_file_system(self) -> LoggosFileSystem:
        from loggos.client.files.filesystem import LoggosFileSystem

        return LoggosFileSystem(self._addresses(), profile=self._profile or False)

    def _find_brokers(self) -> str:
        return ",".join(address for _, address in self._setting("kafka", "Kafka"))

    def _addresses(self) -> str:
        if not self.cluster:
            raise SqlError("Kafka brokers have only topics and groups: name a Loggos cluster with --cluster")
        return self.cluster

    def _setting(self, key: str, service: str) -> list[tuple[str, str]]:
        """Return the host of each node that has this setting, with its value. Raises ConnectError if there is none."""
        found = []
        reasons = {}
        for host, port in split_cluster(self._addresses()):
            try:
                settings = read_settings(host, port, self._profile)
            except OSError as error:
                reasons[join_address(host, port)] = describe_connect_error(error)
                continue
            if key in settings:
                found.append((host, settings[key]))
            else:
                reasons[join_address(host, port)] = "the node does not serve it" if settings else "the node has no leader"
        if not found:
            raise ConnectError(f"cannot use {service} at {describe_failures(reasons)}: check `loggos status`")
        return found
