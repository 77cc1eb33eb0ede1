"""Checks a user's rights on many resources, without reading all of its grants for each."""

from __future__ import annotations

from typing import Final

from loggos.security.grants import WILDCARD, Grant, Operation, Principal, ResourceType
from loggos.security.log_topics import LOG_TOPIC_PREFIX, may_use_logs

SCANNED_GRANTS_MAX: Final = 8  # up to this many grants, reading all is faster than an index


class IndexedRights:
    """Checks one user's rights on resources. The grants are indexed by name, so a check reads only those that can match."""

    def __init__(self, principal: Principal) -> None:
        self.principal = principal
        self._by_name: dict[str, list[Grant]] = {}
        for grant in principal.grants if len(principal.grants) > SCANNED_GRANTS_MAX else ():
            self._by_name.setdefault(grant.name, []).append(grant)
        self._prefix_lengths = sorted({len(grant.name) for grant in principal.grants if grant.is_prefix})

    def allows(self, operation: Operation, resource: ResourceType, name: str) -> bool:
        """Return whether some grant allows the operation on the named resource, and none denies it."""
        if LOG_TOPIC_PREFIX in name and name.startswith(LOG_TOPIC_PREFIX):  # the first test costs no call
            return may_use_logs(self.principal, operation, resource, name)
        if not self._by_name or self.principal.is_unrestricted:
            return self.principal.allows(operation, resource, name)
        names = [name, WILDCARD, *[name[:length] for length in self._prefix_lengths if length < len(name)]]
        grants = tuple([grant for each in names for grant in self._by_name.get(each, ())])
        return bool(grants) and Principal(self.principal.name, grants=grants).allows(operation, resource, name)

    def allows_any(self, operation: Operation, resource: ResourceType) -> bool:
        """Return whether the operation is allowed on at least one possible resource of this type."""
        if self.principal.is_unrestricted:
            return True
        for grant in self.principal.grants:
            # For a grant that covers many names, try one that no deny is likely to single out.
            covers_many = grant.is_prefix or grant.name == WILDCARD
            name = grant.name + "\0" if covers_many else grant.name
            if grant.resource is resource and not grant.is_deny and self.allows(operation, resource, name):
                return True
        return False
