"""The inputs of the what-if engine, which predicts what an event such as the loss of a node would do to a cluster.

A `Scenario` describes the event, and a `ClusterState` the cluster before it. The other classes are parts of these two.
capacity/planning/state.py reads the state from a running cluster.
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from loggos.fleet.placement.tables import Tables
from loggos.fleet.resources.records import Resource
from loggos.fleet.specs.workloads import QueueSpec, WorkloadSpec
from loggos.fleet.state.headroom import Headroom

ADDED_MAX: Final = 100  # the nodes that one scenario can add


class Member(msgspec.Struct, frozen=True):
    """A node of the cluster. One that `wants_vote` and is no voter is a learner."""

    node: int
    is_voter: bool
    is_up: bool = True
    wants_vote: bool = True


class Copies(msgspec.Struct, frozen=True):
    """A group of `count` partitions or blocks whose replicas are on the same nodes. `example` names one of them.

    The nodes in `holders` have all acknowledged data, and those in `live` also serve it. A write needs `needed` replicas.
    If the cluster had more nodes, there would be `missing` more replicas, and a write would need up to `minimum`.
    """

    kind: Literal["partitions", "blocks"]
    holders: tuple[int, ...]
    live: tuple[int, ...]
    needed: int = 1
    count: int = 1
    example: str = ""
    missing: int = 0
    minimum: int = 1
    holds_logs: bool = False  # a drain then reduces the replicas without --reduce-replication


class Holdings(msgspec.Struct, frozen=True):
    """The result of "members/holdings": the nodes, and where the data is.

    `stores` are the nodes that accept new blocks. Writing a file needs `stores_needed` of them.
    """

    members: tuple[Member, ...]
    copies: tuple[Copies, ...] = ()
    stores: tuple[int, ...] = ()
    stores_needed: int = 0
    has_fleet: bool = True


class Use(msgspec.Struct, frozen=True):
    """What a service used in its busiest hour."""

    cpu_milli: float  # of all replicas together
    memory_mib: float = 0.0  # of one replica
    in_flight: float = 0.0  # the requests in progress at all replicas together
    replicas: int = 0


class ConnectionUse(msgspec.Struct, frozen=True):
    """A database's connections at its busiest: those of one replica of each service that uses it, and all `others`."""

    per_replica: dict[str, float]  # by service
    others: float


class Miss(msgspec.Struct, frozen=True):
    """How a service misses its objective at present. `summary` is a clause. A miss that `is_grave` is a problem."""

    summary: str
    is_grave: bool


class Entrance(msgspec.Struct, frozen=True):
    """The nodes to which DNS sends the visitors of a route's host, or the `error` of resolving it, or why it is `skipped`.

    `nodes` and `ipv6_nodes` have the node of each IPv4 and IPv6 address, or 0 if it is among the `foreign_addresses`.
    On the `unserved_nodes`, no proxy is known to be ready.

    If the cluster manages the host's DNS records, visitors avoid a dead machine after `failover_s`, and the records can name the
    `spare_nodes` instead. `needs_wildcard` means that this holds only if the host is resolved through a wildcard record. Records
    for the host itself would take precedence, and a lookup cannot tell the two apart.
    """

    host: str
    nodes: tuple[int, ...] = ()
    ipv6_nodes: tuple[int, ...] = ()
    foreign_addresses: tuple[str, ...] = ()
    unserved_nodes: tuple[int, ...] = ()
    failover_s: int = 0
    spare_nodes: tuple[int, ...] = ()
    needs_wildcard: bool = False
    error: str = ""
    skipped: str = ""


class ClusterState(msgspec.Struct, frozen=True):
    """All that is known about a cluster. What could not be read is empty or None, and the engine reports it as unknown."""

    tables: Tables
    members: tuple[Member, ...] = ()
    holdings: Holdings | None = None
    use: dict[str, Use] = {}  # by service
    batch: Use = Use(0)  # of all other tasks together
    headrooms: dict[str, Headroom] = {}
    misses: dict[str, Miss] = {}
    peaks_mib: dict[str, int] = {}  # of one replica, for the services whose memory a scenario lowers
    is_current: bool = True
    missing: tuple[int, ...] = ()  # the nodes whose share of the history could not be read
    carried: dict[str, int] = {}  # the replicas that each service has at its busy load, before a scenario
    added: tuple[int, ...] = ()  # the nodes that exist only in a scenario
    changed: frozenset[str] = frozenset()  # the workloads that a scenario gives fresh or more tasks
    is_complete: bool = True  # False if the tables could not be read
    taken: dict[int, Use] = {}  # by node: the part of its offer that programs outside Loggos use, or that is stolen
    scarce: tuple[Resource, ...] = ()  # what nodes and workloads have lacked for longer than a burst, with causes first
    connections: dict[str, ConnectionUse] = {}  # by database
    rolled: frozenset[str] = frozenset()  # the services whose replicas a scenario replaces
    entrances: tuple[Entrance, ...] = ()


class NodeSize(msgspec.Struct, frozen=True):
    """What an added node offers to tasks. 0 stands for as much as the largest node offers."""

    cpu_milli: int = 0
    memory_mib: int = 0


class Scenario(msgspec.Struct, frozen=True, kw_only=True):
    """What happens, in this order: nodes are added, `specs` are applied, the load changes, and the nodes in `without` fail.

    With `is_removal`, those nodes are drained and removed instead. The workloads in `changed` get fresh tasks.
    """

    without: tuple[int, ...] = ()
    is_removal: bool = False
    added: tuple[NodeSize, ...] = ()
    load: float = 1.0
    specs: tuple[WorkloadSpec, ...] = ()
    queues: tuple[QueueSpec, ...] = ()
    changed: frozenset[str] = frozenset()
