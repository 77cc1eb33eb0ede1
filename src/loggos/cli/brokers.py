"""How commands find and connect to the brokers of Loggos or another Kafka.

The clients are imported on use, because `loggos sql` has these options and often needs no broker.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from typer import Argument, Option

from loggos.base.errors import ConfigError
from loggos.base.limits import STATUS_TIMEOUT_MS
from loggos.base.task_identity import task_cluster, task_kafka_settings
from loggos.cli.cluster_choice import KAFKA_VARIABLE, NO_CHOICE, ClusterChoice
from loggos.cli.exit_codes import CommandError, Situation
from loggos.cli.framework import ADDRESSES, ClusterOption, OptionGroup
from loggos.cli.record_options import KafkaConfigOption, read_kafka_config

if TYPE_CHECKING:
    from loggos.client.streams.topic import Topic
    from loggos.protocols.kafka.client import Kafka

_KAFKA_HELP = f"Address of any broker, of Loggos or another Kafka [default: ${KAFKA_VARIABLE}, unless --cluster is given]"
TopicName = Annotated[str, Argument(metavar="TOPIC", help="Name of the topic")]


def kafka_settings(config: Path, option: str = "--kafka-config") -> dict[str, str]:
    """Return the librdkafka settings in the file of --kafka-config."""
    return {name: value for name, value in read_kafka_config(config, option).items() if name != "bootstrap.servers"}


def require_configured(servers: str, settings: dict[str, str]) -> str:
    """Return `servers` if a broker accepts these settings. librdkafka would retry a rejected sign-in until its timeout."""
    from loggos.protocols.kafka.client import Kafka, KafkaFailure
    from loggos.protocols.kafka.client_security import UnsupportedMechanismError

    try:
        with suppress(UnsupportedMechanismError), Kafka(servers, settings=settings) as kafka:
            kafka.brokers()
    except KafkaFailure as failure:
        if failure.code is None:
            raise CommandError(Situation.NO_CLUSTER, str(failure)) from None
        raise
    return servers


def brokers_of(cluster: ClusterChoice) -> str:
    """Ask the nodes of a Loggos cluster for the addresses of its brokers."""
    from loggos.cli.probe import require_brokers, require_cluster, require_service
    from loggos.client.resolver.probe import node_configuration, parse_cluster

    addresses = parse_cluster(cluster.hosts)
    require_cluster(",".join(addresses), cluster.profile)

    def from_admin_ports() -> list[str]:
        from loggos.server.admin.node_status import admin_page

        registrations: list[dict[str, Any]] = []
        for address in addresses:
            registrations = registrations or admin_page(address, cluster.profile, STATUS_TIMEOUT_MS / 1000).get("parts", [])
        return [each["addresses"]["kafka"] for each in registrations if "kafka" in each["addresses"]]

    def from_client_ports() -> list[str]:
        read = partial(node_configuration, profile=cluster.profile, timeout_s=STATUS_TIMEOUT_MS / 1000)
        with ThreadPoolExecutor(len(addresses)) as pool:  # each sign-in waits for the replicated log
            nodes = list(pool.map(read, addresses))
        return [node["kafka"] for node in nodes if "kafka" in node and not node["kafka"].endswith(":0")]

    # An admin port lists all brokers, but may be unreachable. A secured one refuses most users, and audits each refusal.
    is_secured = cluster.profile is not None
    servers = (from_client_ports() or from_admin_ports()) if is_secured else (from_admin_ports() or from_client_ports())
    if not servers:
        require_service(cluster.hosts, cluster.profile, "kafka")
        raise Situation.NO_CLUSTER.error(address=cluster.hosts, reason="its nodes respond too slowly", option="--cluster")
    return require_brokers(",".join(servers), cluster.profile)


@dataclass(frozen=True)
class BrokerOptions(OptionGroup):
    """The brokers of a command: those of its cluster, or of another Kafka."""

    cluster: ClusterOption = NO_CHOICE  # it has no addresses if other brokers are named
    kafka: Annotated[str | None, Option("--kafka", metavar=ADDRESSES, help=_KAFKA_HELP)] = None
    kafka_config: KafkaConfigOption = None

    @cached_property
    def servers(self) -> str:
        """The brokers' addresses. Raises CommandError if none can be reached."""
        from loggos.cli.probe import require_brokers

        config = self.kafka_config
        named = self.kafka
        if not (self.cluster.hosts or self.cluster.is_named) and named is None:
            named = (read_kafka_config(config).get("bootstrap.servers") if config else None) or os.environ.get(KAFKA_VARIABLE)
        if named:
            return require_configured(named, self.settings) if config else require_brokers(named, self.cluster.profile)
        if config:
            raise ConfigError("--kafka-config is for other brokers than the cluster's: name them with --kafka")
        return brokers_of(self.cluster.at(self.cluster.hosts or self.cluster.target.hosts))

    @cached_property
    def direct_servers(self) -> str:
        """The brokers' addresses, for a client that cannot use SSH. Raises CommandError if none can be reached without."""
        from loggos.security.kafka_settings import missing_route

        if reason := missing_route(self.cluster.profile, self.servers):
            raise CommandError(Situation.NO_SSH, reason)
        return self.servers

    @property
    def settings(self) -> dict[str, str]:
        """The librdkafka settings with which to connect."""
        from loggos.security.kafka_settings import librdkafka_settings

        return kafka_settings(self.kafka_config) if self.kafka_config else librdkafka_settings(self.cluster.profile)

    @contextmanager
    def admin(self, *, topic: str = "", group: str = "") -> Iterator[Kafka]:
        """Yield a Kafka admin connection. If the broker does not know or denies `topic` or `group`, the error names it."""
        from loggos.protocols.kafka.client import Kafka, KafkaFailure
        from loggos.protocols.kafka.errors import Code
        from loggos.security.denials import with_names

        profile = None if self.kafka_config else self.cluster.profile
        with Kafka(self.servers, profile=profile, settings=self.settings) as kafka:
            try:
                yield kafka
            except KafkaFailure as error:
                if topic and error.code == Code.UNKNOWN_TOPIC_OR_PARTITION:
                    raise Situation.NOT_FOUND.error(kind="topic", name=topic, command="loggos topic ls") from None
                if group and error.code == Code.GROUP_ID_NOT_FOUND:
                    raise Situation.NOT_FOUND.error(kind="group", name=group, command="loggos group ls") from None
                error.args = (with_names(str(error), self.settings.get("sasl.username", ""), topic, group),)
                raise

    @contextmanager
    def topic(self, name: str, partitioner: str | None = None) -> Iterator[Topic[bytes]]:
        """Yield a client that sends and reads the records of a topic as raw bytes."""
        from loggos.client.streams.topic import BrokerAccess, Topic

        if self.kafka and not self.kafka_config and self.cluster.profile:  # Through --cluster, `servers` checks the secret.
            with self.admin() as kafka:
                kafka.brokers()
        fencing = {} if self.kafka or self.kafka_config else task_kafka_settings(self.cluster.hosts or task_cluster())
        with closing(BrokerAccess(self.direct_servers, lambda: "", self.settings | fencing)) as access:
            yield Topic(access, name, bytes, partitioner)
