"""What the components of an agent share. Each component is an object that takes the context and spawns its own tasks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from loggos.base.errors import LoggosError

if TYPE_CHECKING:
    from loggos.base.interfaces import Environment, Log
    from loggos.base.state_machine import Command, Outcome
    from loggos.fleet.config import FleetConfig
    from loggos.fleet.runner.interface import Runner
    from loggos.fleet.state_machine import FleetStateMachine
    from loggos.node.config import NodeConfig
    from loggos.node.registrations.state_machine import MembersStateMachine
    from loggos.security.access import AccessControl

Request = TypeVar("Request")
Reply = TypeVar("Reply")


class AgentUnreachableError(LoggosError):
    """Another node's agent did not answer in time, or could not carry out the request."""


class AgentContext(Protocol):
    """The interface of an agent's process. `machine` and `members` are copies that `log` keeps up to date."""

    config: NodeConfig
    section: FleetConfig
    env: Environment
    log: Log
    machine: FleetStateMachine
    members: MembersStateMachine
    access: AccessControl
    runner: Runner

    @property
    def epoch(self) -> int:
        """The epoch of this agent's registration, or 0 while it has none."""

    @property
    def is_in_touch(self) -> bool:
        """Whether it is registered and hears from the leader. An agent that is cut off never learns that it was fenced."""

    @property
    def is_scheduler(self) -> bool:
        """Whether this is the live agent with the lowest epoch, which places tasks, starts schedules and scales services."""

    def client_addresses(self) -> list[str]:
        """Return the addresses for ZooKeeper clients of the nodes that have an agent, this node's first."""
        ...

    async def propose(self, command: Command) -> Outcome | None:
        """Propose a command to the fleet, and return its outcome, or None if that is unknown or there is no leader."""
        ...

    async def changed(self, timeout_s: float) -> None:
        """Return once the fleet's tables or `epoch` have changed, or after `timeout_s`."""
        ...

    def answer(self, name: str, request: type[Request], handler: Callable[[Request], Awaitable[Any]]) -> None:
        """Answer other agents' requests of this name. Requests and replies are whatever MessagePack can encode."""
        ...

    async def ask(self, node: int, name: str, request: object, reply: type[Reply], timeout_s: float = 3.0) -> Reply:
        """Send a request to a node's agent, which may be this one, and return its reply. Raises AgentUnreachableError.

        The messages pass through the control processes, so they need no quorum, and are limited to 256 KiB.
        """
        ...
