"""Where Kafka's clients reach the brokers.

- What the node's configuration names (`advertised`), if it does.
- Else, where all brokers share one machine and this one listens on all its addresses, the host at which this connection arrived,
  with each broker's own port: so a cluster in a container is reached the way by which the client came.
- Else where each broker says that its node is.
"""

from __future__ import annotations

from functools import cache
from typing import NamedTuple

from loggos.node.config import parse_ip
from loggos.node.members.state_machine import Registration
from loggos.streams.broker import Broker
from loggos.streams.kafka.connection import KafkaConnection

PROTOCOL = "kafka"
ADVERTISED = "kafka-advertised"  # the same door, as the configuration names it
_MAPPED = "::ffff:"  # IPv4 in IPv6's form


class BrokerEndpoint(NamedTuple):
    """A broker's door. `rack`: None where the node has no place."""

    node: int
    host: str
    port: int
    rack: str | None
    is_fenced: bool = False


def broker_endpoints(broker: Broker, connection: KafkaConnection, *, fenced: bool = False) -> list[BrokerEndpoint]:
    """Of the live brokers, for whoever came by this connection; `fenced`: of those that are gone, too."""
    registrations = [
        registration for registration in broker.context.members.registrations if _address_of(registration, PROTOCOL) is not None
    ]
    local_host = connection.local_address[0].removeprefix(_MAPPED) if _is_wildcard(broker.context.config.host) else ""
    is_one_machine = (
        len({_split_address(_address_of(registration, PROTOCOL) or "")[0] for registration in registrations}) == 1
        and local_host != ""
    )
    found = []
    for registration in registrations:
        advertised, own = _address_of(registration, ADVERTISED), _address_of(registration, PROTOCOL)
        host, port = _split_address(advertised or own or "")
        rack = registration.place.rack or None if registration.place is not None else None
        if not registration.is_fenced or fenced:
            found.append(
                BrokerEndpoint(
                    registration.node,
                    local_host if is_one_machine and not advertised else host,
                    port,
                    rack,
                    registration.is_fenced,
                )
            )
    return found


@cache
def _is_wildcard(host: str) -> bool:
    address = parse_ip(host)
    return address is not None and address.is_unspecified


def _address_of(registration: Registration, protocol: str) -> str | None:
    return next((address.at for address in registration.addresses if address.protocol == protocol), None)


def _split_address(at: str) -> tuple[str, int]:
    host, _, port = at.rpartition(":")
    return host.strip("[]"), int(port)
