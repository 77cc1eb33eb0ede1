"""The client of a connection to a secured broker: who it is, and what it may do."""

from __future__ import annotations

from typing import Final

from loggos.security.access import AccessControl, Client
from loggos.security.grants import CLUSTER_NAME, Operation, Principal, ResourceType
from loggos.security.indexed_rights import IndexedRights

AUDITED_DENIALS_MAX: Final = 16  # per request, which may name a great many resources


class Caller:
    """The identity and access rights of a client connected to a secured broker, against which its requests are authorized.

    The rights are fixed. When the user's rights change, its connection gets another `Caller`.
    """

    def __init__(self, access: AccessControl, principal: Principal, client: Client) -> None:
        self.access = access
        self.principal = principal
        self.client = client
        self.rights = IndexedRights(principal)
        self._audits_left = AUDITED_DENIALS_MAX

    def begin_request(self) -> None:
        """Reset the limit on how many denials of one Kafka request are written to the audit log."""
        self._audits_left = AUDITED_DENIALS_MAX

    def allows(self, operation: Operation, resource: ResourceType, name: str = CLUSTER_NAME) -> bool:
        """Return whether the operation is allowed, without logging a denial."""
        return self.rights.allows(operation, resource, name)

    def check(self, operation: Operation, resource: ResourceType, name: str = CLUSTER_NAME) -> bool:
        """Return whether the operation is allowed, and write a denial to the audit log."""
        if self.rights.allows(operation, resource, name):
            return True
        if self._audits_left:
            self._audits_left -= 1
            self.access.record_denial(self.principal, f"{operation.name} {resource.name}".lower(), name, self.client)
        return False

    def may_create_topic(self, name: str) -> bool:
        """Return whether the client may create this topic, or any topic in the cluster. A denial is logged."""
        return self.allows(Operation.CREATE, ResourceType.CLUSTER) or self.check(Operation.CREATE, ResourceType.TOPIC, name)

    def audit(self, action: str, **details: object) -> None:
        """Write an administrative change to the audit log. `details` must hold no secret."""
        self.access.record_administration(self.principal, action, self.client, **details)
