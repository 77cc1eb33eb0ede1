"""The interface between a node and each service in its control process."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from loggos.base.ids import NodeId
from loggos.base.interfaces import Environment
from loggos.node.config import NodeConfig
from loggos.node.connection_limits import ConnectionLimits
from loggos.node.interfaces import Logger
from loggos.node.metrics import Metrics
from loggos.node.registrations.state_machine import MembersStateMachine
from loggos.node.replica import Replica
from loggos.node.state_machine_registry import StateMachine
from loggos.operations.problems.model import Problem
from loggos.security.access import AccessControl


@dataclass(frozen=True, slots=True)
class ServiceContext:
    """What a service can use in the node's main process.

    - `members`: the table of the cluster's registered broker and block store processes.
    - `client_addresses`: returns each node's ZooKeeper address, as far as it is known.
    - `down_nodes`: returns the nodes whose main process has exited, as far as this node can detect.
    - `access`: signs clients in and checks their rights.
    - `crash_loop`: returns why the node's child process for streams and files keeps exiting, or "" if it does not.
    """

    config: NodeConfig
    env: Environment
    log: Logger
    metrics: Metrics
    limits: ConnectionLimits
    members: MembersStateMachine
    client_addresses: Callable[[], dict[NodeId, str]]
    down_nodes: Callable[[], list[NodeId]]
    access: AccessControl
    crash_loop: Callable[[], str] = str


class NodeService:
    """The base class for a service in a node's main process. `machine` is its state machine, if it has one.

    The node calls `attach`, then `open`, and finally `stop`.
    """

    machine: StateMachine | None = None

    def attach(self, replica: Replica) -> None:
        """Subscribe to the replicated log and register metrics. This is called at startup, before the replica runs."""

    async def open(self) -> None:
        """Open the ports that the service has in the node's main process. Raises OSError if one is taken."""

    @property
    def is_serving(self) -> bool:
        """Whether the service accepts clients. For a service that runs in a child process, that process must be listening."""
        return True

    @property
    def crash_loops(self) -> dict[str, str]:
        """Why each of the service's processes that keeps exiting does so, by kind."""
        return {}

    def status(self) -> dict[str, Any]:
        """Return the service's part of the node's status, as JSON-compatible values."""
        return {}

    def problems(self) -> Sequence[Problem]:
        """Return the problems that follow from the service's replicated state. This must be quick: it blocks the node."""
        return ()

    def explain(self, what: list[str]) -> list[str]:
        """Return diagnostic lines about an object, such as ["group", name], or an empty list if another service owns it."""
        return []

    async def stop(self) -> None:
        """Disconnect all clients, without proposing anything to the log."""
