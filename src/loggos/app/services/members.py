"""Who is there beside the cell itself: the members machine with its judge. A node without a data process has them too, for it may
come to lead a cell in which others have one."""

from __future__ import annotations

from typing import Any

from loggos.app.services.base import NodeService, ServiceContext
from loggos.node.members.failure_detector import FailureDetector
from loggos.node.members.state_machine import Registration
from loggos.node.replica import Replica


class MembersNodeService(NodeService):
    """On every node."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self.machine = context.members

    def attach(self, replica: Replica) -> None:
        self.failure_detector = FailureDetector(
            self._context.env, replica, self._context.members, self._context.config.node, self._context.has_ended
        )

    def status(self) -> dict[str, Any]:
        registrations = [describe_registration(registration) for registration in self._context.members.registrations]
        return {"parts": registrations} if registrations else {}

    async def stop(self) -> None:
        if self._context.members.registrations:
            await self.failure_detector.wait_until_recorded()  # so others take over at once from what has ended here
        self.failure_detector.stop()


def describe_registration(registration: Registration) -> dict[str, Any]:
    addresses = {address.protocol: address.at for address in registration.addresses}
    return {
        "node": registration.node,
        "kind": registration.kind,
        "state": registration.state.name.lower(),
        "epoch": registration.epoch,
        "addresses": addresses,
    }
