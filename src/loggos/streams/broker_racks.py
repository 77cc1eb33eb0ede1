"""Derives from the cluster's members which brokers may receive replicas, and in which racks they are. This module does no I/O."""

from __future__ import annotations

from typing import Final

from loggos.node.config import NodeConfig
from loggos.node.membership.nodes import current_nodes
from loggos.node.registrations.state_machine import Location, MembersStateMachine
from loggos.streams.topics.commands import DATA, Topics
from loggos.streams.topics.rebalancing import BrokerLayout

REPLICAS: Final = "replicas"  # the name of the replication protocol among a registration's addresses


def broker_layout(config: NodeConfig, members: MembersStateMachine, topics: Topics) -> BrokerLayout:
    """Return the rack of each broker that may receive replicas, and the nodes whose replicas must be replaced, not just dropped.

    Brokers that are down are included. Those that are being drained for removal from the cluster receive none, and their replicas
    must be replaced unless the operator has accepted a lower replication factor.
    """
    nodes = {info.node for info in current_nodes(config, members)} | set(topics.brokers.keys())
    racks = {broker.node: "" for broker in topics.brokers}
    for registration in members.registrations:
        if registration.kind != DATA or registration.node not in nodes:
            continue
        place = registration.place or Location()
        racks[registration.node] = f"{place.region}/{place.zone}/{place.rack}"
        protocols = [address.protocol for address in registration.addresses]  # none until the process has started
        if protocols and REPLICAS not in protocols:  # it only stores files
            del racks[registration.node]
    drains = [drain for drain in members.drains if not drain.is_cancelled]
    for drain in drains:
        racks.pop(drain.node, None)
    return BrokerLayout(racks, frozenset([drain.node for drain in drains if not drain.reduces_replication]))
