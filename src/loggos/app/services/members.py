"""Connects the registrations of data processes to a node: the members state machine and its failure detector.

A node without a data process runs them too, because it may become the leader of a cluster in which other nodes have one.
"""

from __future__ import annotations

from typing import Any

from loggos.app.services.base import NodeService, ServiceContext
from loggos.node.registrations.failure_detector import FailureDetector
from loggos.node.registrations.state_machine import Registration
from loggos.node.replica import Replica


class MembersNodeService(NodeService):
    """The members state machine and the failure detector of a node."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self.machine = context.members

    def attach(self, replica: Replica) -> None:
        self.failure_detector = FailureDetector(
            self._context.env, replica, self._context.members, self._context.config.node, self._context.is_process_down
        )

    def status(self) -> dict[str, Any]:
        registrations = [describe_registration(registration) for registration in self._context.members.registrations]
        return {"parts": registrations} if registrations else {}

    async def stop(self) -> None:
        if self._context.members.registrations:
            # Once the log records that the data process has exited, other nodes take over its work at once.
            await self.failure_detector.wait_until_recorded()
        self.failure_detector.stop()


def describe_registration(registration: Registration) -> dict[str, Any]:
    """Return a registration as JSON-compatible values, for the node's status."""
    addresses = {address.protocol: address.at for address in registration.addresses}
    return {
        "node": registration.node,
        "kind": registration.kind,
        "state": registration.state.name.lower(),
        "epoch": registration.epoch,
        "addresses": addresses,
    }
