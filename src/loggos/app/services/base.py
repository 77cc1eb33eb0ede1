"""What the composition root knows of a service. A node has a list of them (`Parts.services`), and knows none by itself.

Each has a machine on the log of every node whose release has it. A *data service* serves in a further process of the node, its
data process (data_process.py), where its section is in the node's configuration; in the cell's process it decides (node/controller.py).
Nothing is proposed for its machine before that's feature level is in force.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar

import msgspec

from loggos.app.connection_limits import ConnectionLimits
from loggos.base.ids import NodeId
from loggos.base.interfaces import Environment, Priority
from loggos.base.limits import CONNECTIONS_MAX
from loggos.base.state_machine import Command, Outcome, TableStateMachine
from loggos.node.config import NodeConfig
from loggos.node.members.registration import RegistrationManager
from loggos.node.members.state_machine import Address, MembersStateMachine
from loggos.node.metrics import Metrics, MetricSet
from loggos.node.registry import StateMachine
from loggos.node.replica import Logger, Replica

if TYPE_CHECKING:  # most nodes have no data process, and start sooner without what it needs
    from loggos.app.lock_binding import LockBinder
    from loggos.node.remote.client import RemoteLog


@dataclass(frozen=True, slots=True)
class ServiceContext:
    """A node's cell process, as services find it. `members`: who is there. `client_addresses`: where ZooKeeper's clients reach
    each node, as far as that is known. `has_ended`: whether a node's own process has, as far as this one can tell.
    `crash_loop`: why the node's data process keeps exiting, or "" if it does not."""

    config: NodeConfig
    env: Environment
    log: Logger
    metrics: Metrics
    limits: ConnectionLimits
    members: MembersStateMachine
    client_addresses: Callable[[], dict[NodeId, str]]
    has_ended: Callable[[NodeId], bool]
    crash_loop: Callable[[], str] = str


class NodeService:
    """One service in the cell's process of one node. `machine`: its own on the log, if it has one. `attach` comes first."""

    machine: StateMachine | None = None

    def attach(self, replica: Replica) -> None:
        """Follow the log, and register figures: nothing is applied yet."""

    async def open(self) -> None:
        """Open the doors that the cell's process has. OSError: a port is taken."""

    @property
    def is_serving(self) -> bool:
        """Is open whatever is opened after that?"""
        return True

    @property
    def crash_loop(self) -> str:
        """Why the service's process keeps exiting, or "" if it does not."""
        return ""

    def status(self) -> dict[str, Any]:
        """For `loggos status` and the console: JSON-able."""
        return {}

    def explain(self, what: list[str]) -> list[str]:
        """Why something of this service is as it is, in words; empty: it knows nothing of that."""
        return []

    async def stop(self) -> None:
        """Disconnect everybody; nothing is told to the log."""


@dataclass(frozen=True, slots=True)
class DataServiceContext:
    """A node's data process, as one service finds it.

    `section`: its part of the configuration. `machine`: its own copy, kept up with `log`. `locks`: what ties its work to them.
    `figures`: what it measures, for the node's console. `room`: how many connections it may have. `leaving`: what is to be done
    when the node stops, the last first. The others hear that this part is draining, and take over what it has; a service may
    wait for that (PROCESS_STOP_MS). A process that is killed does none of it."""

    config: NodeConfig
    section: Any
    env: Environment
    log: RemoteLog
    machine: Any
    members: MembersStateMachine
    registration: RegistrationManager
    locks: LockBinder
    metrics: MetricSet
    shutdown: AsyncExitStack
    connections_max: int

    async def propose(self, command: Command, *, urgency: Priority = Priority.METADATA, until_ms: int = 0) -> Outcome | None:
        """What a command to this service's machine did, or why not; None: its fate is unknown. OverloadedError, NotReadyError: it
        was not taken."""
        done: asyncio.Future[Outcome | None] = self.env.loop.create_future()
        answer = lambda outcome: None if done.done() else done.set_result(outcome)
        self.log.propose(self.machine.ID, command.encoded(), answer, priority=urgency, until_ms=until_ms)
        return await done

    def address(self, protocol: str, port: int) -> Address:
        """Of a door, as others reach it."""
        return Address(protocol, self.config.address_of(port))


class DataService(NodeService, ABC):
    """A service with a part in the data process. Such a class stands at the top of a module: the process finds it by its name."""

    NAME: ClassVar[str]  # of its section in the configuration
    SECTION: ClassVar[type[msgspec.Struct]]
    MACHINE: ClassVar[Callable[[], TableStateMachine]]
    CONNECTIONS_MAX: ClassVar[int] = CONNECTIONS_MAX  # as many as it can use

    def __init__(self, context: ServiceContext) -> None:
        self.context = context
        self.machine: TableStateMachine = type(self).MACHINE()

    @classmethod
    def local_section(cls, first_port: int) -> msgspec.Struct | None:
        """Its section on a node of a cluster that `loggos up` or loggos.testing makes, whose PORTS_PER_NODE begin with this one
        (app/ports.py). None: such nodes do not serve it."""
        return None

    @classmethod
    def import_modules(cls) -> None:
        """Import what `serve` needs and nobody else."""

    @classmethod
    def files_max(cls, env: Environment) -> int:
        """How many files it keeps open in the data process, which is as many connections less."""
        return 0

    @classmethod
    def with_advertised_host(cls, section: Any, host: str) -> Any:
        """The same section, for clients that reach the node at this host."""
        return section

    @classmethod
    def client_ports(cls, section: Any) -> dict[str, int]:
        """The ports for clients that this section names, by protocol."""
        return {}

    @classmethod
    @abstractmethod
    async def serve(cls, context: DataServiceContext) -> tuple[Address, ...]:
        """Open doors in the data process. Gives where they are."""
