"""The rights that an endpoint can need. The type of its right also says which of the two APIs serves it."""

from __future__ import annotations

from enum import Enum


class Right(Enum):
    """An enum of the access levels that a call or a page of the admin API can require, once authentication is enforced."""

    ANYONE = "anyone"
    USER = "any user"
    OWNER = "any user, for its own credentials"
    MONITOR = "a user who may describe the cluster"
    BACKUP = "a user with the grant backup or the role admin"
    ADMIN = "a user with the role admin"


class FleetRight(Enum):
    """What a route needs. On a cluster without users, all but USER and VIEW need the node's token (safety rule F11)."""

    USER = "any user"  # to find a service's replicas
    VIEW = "a user who may describe the fleet"
    LOGS = "a user who may read the fleet's logs"
    DEPLOY = "a user who may deploy to the fleet"  # changes what runs, but deletes nothing
    SUBMIT = "a user who may submit to the fleet"
    REMOVE = "a user who may submit, or deploy what is temporary"  # admits like DEPLOY; the handler calls `require_submit`
    EXEC = "a user who may run commands in the fleet's workloads"
    SUPERUSER = "a user who may be a database's superuser"  # no route has it; handlers require it in addition
