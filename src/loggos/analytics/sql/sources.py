"""Where a query's data is, and as which user it is read. Nothing is contacted until a statement needs it.

Each client is also imported only then, so that a query on local files starts sooner.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, ExitStack
from typing import TYPE_CHECKING, Any

from loggos.base.addresses import join_address
from loggos.client.errors import ConnectError, SqlError
from loggos.security.kafka_settings import librdkafka_settings, missing_route

if TYPE_CHECKING:
    from loggos.analytics.decoding.schema import TopicSchema
    from loggos.analytics.decoding.schema_store import SchemaOptions
    from loggos.analytics.tables.pointers import Connection
    from loggos.client.admin_api import AdminClient
    from loggos.client.files.filesystem import LoggosFileSystem
    from loggos.client.fleet.api import FleetClient
    from loggos.protocols.kafka.client import Kafka
    from loggos.security.profile import Profile


class Sources:
    """The clients of one cluster. `cluster` has its ZooKeeper addresses, and is empty if there are only Kafka brokers.

    `brokers()` returns the bootstrap servers, and `connect()` a client with a ZooKeeper session. The remaining arguments pass on
    what an existing client has been configured with. $LOGGOS_PROFILE is never used.
    """

    def __init__(
        self,
        cluster: str,
        profile: Profile | None,
        brokers: Callable[[], str] | None = None,
        *,
        connect: Callable[[], AbstractContextManager[Connection]],
        kafka_settings: Mapping[str, Any] | None = None,
        files: Callable[[], LoggosFileSystem] | None = None,
        schema_options: SchemaOptions | None = None,
    ) -> None:
        self.schema_options = schema_options
        self.cluster = cluster
        self.brokers = brokers or self._find_brokers
        self.kafka_settings = librdkafka_settings(profile) if kafka_settings is None else kafka_settings
        self.files = files or self._new_file_system
        self._profile = profile
        self._connect = connect
        self._client: Connection | None = None
        self._opened = ExitStack()

    def close(self) -> None:
        """Close the ZooKeeper session, if this object opened one."""
        self._opened.close()

    def direct_brokers(self) -> str:
        """Return the brokers' addresses for librdkafka. Raises SqlError if they are reachable only through SSH."""
        servers = self.brokers()
        if reason := missing_route(self._profile, servers):
            raise SqlError(reason)
        return servers

    def kafka(self) -> Kafka:
        """Return a new Kafka admin client with the consumers' TLS and user, for a `with` block."""
        from loggos.analytics.decoding.schema_store import admin_client
        from loggos.protocols.kafka.client import Kafka

        if self._profile is not None and librdkafka_settings(self._profile).items() <= self.kafka_settings.items():
            return Kafka(self.brokers(), profile=self._profile)
        return admin_client(self.brokers(), self.kafka_settings)

    def schema(self, topic: str) -> TopicSchema:
        """Return the schema with which to read a topic. Each call asks a broker, unless `schema_options` has the schema."""
        from loggos.analytics.decoding.schema_store import load_schema

        return load_schema(topic, self.direct_brokers(), self.kafka_settings, self.schema_options)

    def fleet(self) -> FleetClient:
        """Return a new client of the fleet, for a `with` block."""
        from loggos.client.fleet.api import FleetClient

        return FleetClient(self._addresses(), self._profile)

    def admin(self) -> AdminClient:
        """Return a client of the nodes' admin API."""
        from loggos.client.admin_api import AdminClient

        found = self._setting("consolePort", "the admin API")
        return AdminClient([join_address(host, int(port)) for host, port in found], self._profile)

    def client(self) -> Connection:
        """Return a client with a ZooKeeper session, which the catalog of tables needs."""
        if self._client is None:
            self._require_cluster()
            self._client = self._opened.enter_context(self._connect())
        return self._client

    def _new_file_system(self) -> LoggosFileSystem:
        from loggos.client.files.filesystem import LoggosFileSystem

        return LoggosFileSystem(self._addresses(), profile=self._profile or False)

    def _find_brokers(self) -> str:
        return ",".join(address for _, address in self._setting("kafka", "Kafka"))

    def _require_cluster(self) -> None:
        if not self.cluster:
            raise SqlError("Kafka brokers have only topics and groups: name a Loggos cluster with --cluster")

    def _addresses(self) -> str:
        self._require_cluster()
        return self.cluster

    def _setting(self, key: str, service: str) -> list[tuple[str, str]]:
        """Return the host of each node that has this setting, with its value. Raises ConnectError if there is none."""
        from loggos.client.resolver.listeners import read_settings, split_cluster
        from loggos.client.transport import describe_connect_error, describe_failures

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
