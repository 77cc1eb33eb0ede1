"""Checks whether a user may fence Kafka or WebHDFS writes with a ZooKeeper lock's fencing token.

The token is a zxid, which is easy to guess, so the user also needs the right to take that lock.
"""

from __future__ import annotations

from loggos.security.access import AccessControl, Client
from loggos.security.grants import Operation, Principal, ResourceType


def may_use_lock(access: AccessControl, principal: Principal, path: bytes, client: Client) -> bool:
    """Return whether a user may tie writes to the lock at this znode path, and log a denial.

    That needs a grant to create znodes at the path, as taking the lock does.
    """
    return access.check(principal, Operation.CREATE, ResourceType.ZNODE, path.decode("utf-8", "replace"), client)
