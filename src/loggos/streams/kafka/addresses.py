"""Decides which broker addresses are advertised to Kafka clients. The first rule that applies is used:

- The `advertised` address in the node's configuration.
- If all brokers share one host and this broker listens on a wildcard address: the local address of the client's connection, with
  each broker's own port. A cluster in a container is then reached the same way as the client came in.
- The address with which each broker registered with the cluster.
"""

from __future__ import annotations

from functools import cache
from typing import NamedTuple

from loggos.base.addresses import split_address
from loggos.node.config import parse_ip
from loggos.node.registrations.state_machine import Registration
from loggos.streams.broker import Broker
from loggos.streams.kafka.connection import KafkaConnection

PROTOCOL = "kafka"
ADVERTISED = "kafka-advertised"  # the same listener, at its configured address
_MAPPED = "::ffff:"  # the prefix of IPv4-mapped IPv6 addresses


class BrokerEndpoint(NamedTuple):
    """The address of a broker's Kafka listener. `rack` is None if the node has none."""

    node: int
    host: str
    port: int
    rack: str | None
    is_fenced: bool = False


def broker_endpoints(broker: Broker, connection: KafkaConnection, *, fenced: bool = False) -> list[BrokerEndpoint]:
    """Return the addresses of the live brokers to advertise to the client on `connection`.

    With `fenced`, include fenced brokers.
    """
    registrations = [each for each in broker.context.members.registrations if _address_of(each, PROTOCOL) is not None]
    local_host = connection.local_address[0].removeprefix(_MAPPED) if _is_wildcard(broker.context.config.host) else ""
    hosts = {split_address(_address_of(each, PROTOCOL) or "")[0] for each in registrations}
    is_one_host = len(hosts) == 1 and local_host != ""
    found = []
    for registration in registrations:
        advertised = _address_of(registration, ADVERTISED)
        own = _address_of(registration, PROTOCOL)
        host, port = split_address(advertised or own or "")
        rack = registration.place.rack or None if registration.place is not None else None
        if not registration.is_fenced or fenced:
            found.append(
                BrokerEndpoint(
                    registration.node,
                    local_host if is_one_host and not advertised else host,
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
