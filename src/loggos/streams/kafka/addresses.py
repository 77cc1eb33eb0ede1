"""Decides which broker addresses are advertised to Kafka clients. The first rule that applies is used:

- For a broker behind NAT, and a client on that broker's machine: its inner address, since the NAT may not hairpin. Other brokers
  recognise only tasks and the client id "loggos-local", because further machines may share the translated address.
- The `advertised` address in the node's configuration.
- If all brokers of a cluster with [voters] share one host, and this one listens on a wildcard address: the local address of the
  client's connection, with each broker's own port. A cluster in a container is then reached the same way as the client came in.
- The address with which each broker registered with the cluster.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache
from typing import NamedTuple

from loggos.base.addresses import join_address, split_address
from loggos.node.config import parse_ip
from loggos.node.registrations.state_machine import Address, Registration
from loggos.streams.broker import Broker
from loggos.streams.kafka.connection import KafkaConnection

PROTOCOL = "kafka"
ADVERTISED = "kafka-advertised"  # the same listener, at its configured address
INNER = "kafka-inner"  # behind NAT: the same listener, as its own machine reaches it
OUTER = "kafka-outer"  # behind NAT: its advertised host as an IP address, from which its machine's connections arrive
_MAPPED = "::ffff:"  # the prefix of IPv4-mapped IPv6 addresses


class BrokerEndpoint(NamedTuple):
    """The address of a broker's Kafka listener. `rack` is None if the node has none."""

    node: int
    host: str
    port: int
    rack: str | None
    is_fenced: bool = False


async def translated_addresses(broker: Broker, port: int) -> list[Address]:
    """Return what a broker behind NAT registers in addition, for its listener on `port`."""
    config = broker.context.config
    if not config.inner_host:
        return []
    outer = config.own_address[0]
    with suppress(OSError):
        outer = (await broker.context.env.network.resolve(outer))[0]
    return [Address(INNER, join_address(config.inner_host, port)), Address(OUTER, join_address(outer, port))]


def _inner_addresses(broker: Broker, connection: KafkaConnection, registrations: list[Registration]) -> dict[int, str | None]:
    """Return the inner address of the broker behind NAT on whose machine the client runs, by node id, or nothing."""
    if connection.host == connection.local_address[0] == broker.context.config.inner_host:
        own = [each for each in registrations if each.node == broker.node]
    elif connection.is_on_node or (connection.caller is not None and connection.caller.principal.credential < 0):
        own = [each for each in registrations if _has_outer_host(each, connection.host)]
    else:
        return {}
    return {own[0].node: _address_of(own[0], INNER)} if len(own) == 1 else {}


def _has_outer_host(registration: Registration, host: str) -> bool:
    address = _address_of(registration, OUTER)
    if not address:
        return False
    return split_address(address)[0] == host


def broker_endpoints(broker: Broker, connection: KafkaConnection, *, fenced: bool = False) -> list[BrokerEndpoint]:
    """Return the addresses of the live brokers to advertise to the client on `connection`.

    With `fenced`, include fenced brokers.
    """
    registrations = [each for each in broker.context.members.registrations if _address_of(each, PROTOCOL) is not None]
    config = broker.context.config
    follows_client = _is_wildcard(config.host) and not config.address and not config.inner_host
    local_host = connection.local_address[0].removeprefix(_MAPPED) if follows_client else ""
    inner = _inner_addresses(broker, connection, registrations)
    hosts = {split_address(_address_of(each, PROTOCOL) or "")[0] for each in registrations}
    is_one_host = len(hosts) == 1 and local_host != ""
    found = []
    for registration in registrations:
        advertised = inner.get(registration.node) or _address_of(registration, ADVERTISED)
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
