"""The cluster that a slow check examines."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from loggos.base.errors import NotReadyError
from loggos.client.fleet.api import FleetClient
from loggos.protocols.kafka.client import Kafka
from loggos.security.profile import Profile

CALL_TIMEOUT_S: Final = 10.0


@dataclass(slots=True)
class Target:
    """The addresses of each connected node by protocol, beginning with the monitor's own node, and the credentials."""

    nodes: list[dict[str, str]]
    profile: Profile | None = None
    _fleet: FleetClient | None = None

    @property
    def fleet(self) -> FleetClient:
        """The client of the fleet, whose connection the checks of one round share until `close`. Raises NotReadyError."""
        self._fleet = self._fleet or FleetClient(self.servers("zookeeper"), self.profile)
        return self._fleet

    def close(self) -> None:
        """Close the connection to the fleet."""
        if self._fleet is not None:
            self._fleet.close()

    def servers(self, protocol: str) -> str:
        """Return "host:port,…" for a protocol. Raises NotReadyError if no node serves it."""
        if found := [node[protocol] for node in self.nodes if node.get(protocol)]:
            return ",".join(found)
        raise NotReadyError(f"no running node serves {protocol}")

    def kafka(self) -> Kafka:
        """Return a client of the brokers."""
        return Kafka(self.servers("kafka"), CALL_TIMEOUT_S, self.profile)
