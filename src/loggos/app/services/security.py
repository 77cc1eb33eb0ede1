"""Connects the users state machine and the access control to a node. Every node runs the state machine, secured or not."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any, Final

from loggos.app.access import ACCESS_METRICS, UsersListener
from loggos.app.proposals import Proposer
from loggos.app.services.base import NodeService, ServiceContext
from loggos.base.ids import NodeId
from loggos.base.state_machine import Command
from loggos.node.log_listeners import BaseLogListener
from loggos.node.replica import Replica
from loggos.security.state_machine import USERS

PROPAGATION_TIMEOUT_S: Final = 1.0  # a node that is slower applies the change when it catches up
_CATCH_UP: Final = b"c"
_CAUGHT_UP: Final = b"d"


class _Propagation(BaseLogListener):
    """Asks the connected nodes to apply what this node has applied, so that a grant works everywhere when its command returns.

    A message is one of two letters followed by the log index in question.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._confirmed: dict[NodeId, int] = {}
        self._changed = asyncio.Event()
        replica.subscribe(USERS, self)

    async def wait(self) -> None:
        """Return when all connected nodes have confirmed, or after PROPAGATION_TIMEOUT_S."""
        index = self._replica.index
        mesh = self._replica.mesh
        nodes = [node for node in mesh.links if mesh.is_up(node)]
        for node in nodes:
            self._replica.send_to_peer(node, USERS, _CATCH_UP + index.to_bytes(8, "big"))
        with suppress(TimeoutError):
            async with asyncio.timeout(PROPAGATION_TIMEOUT_S):
                while any(self._confirmed.get(node, 0) < index for node in nodes):
                    self._changed.clear()
                    await self._changed.wait()

    def on_peer_message(self, sender: NodeId, message: bytes) -> None:
        if message[:1] == _CATCH_UP:
            self._replica.read_barrier(lambda _: self._replica.send_to_peer(sender, USERS, _CAUGHT_UP + message[1:]))
        else:
            self._confirmed[sender] = max(self._confirmed.get(sender, 0), int.from_bytes(message[1:], "big"))
            self._changed.set()


class SecurityNodeService(NodeService):
    """The users and grants of a node."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self.access = context.access
        self.machine = context.access.users

    def attach(self, replica: Replica) -> None:
        self._proposer = Proposer(replica, USERS)
        self._propagation = _Propagation(replica)
        replica.subscribe(USERS, UsersListener(self.access))
        self.access.users_changed()
        if self.access.is_enabled:
            self._context.metrics.add(ACCESS_METRICS, lambda: self.access)

    async def change(self, command: Command) -> int:
        """Apply a command of the users state machine on all connected nodes. Returns and raises like `Proposer.propose`."""
        result = await self._proposer.propose(command)
        await self._propagation.wait()
        return result

    def status(self) -> dict[str, Any]:
        if not self.access.is_enabled:
            return {}
        return {"security": "enforced" if self.access.is_enforced else "mixed"}
