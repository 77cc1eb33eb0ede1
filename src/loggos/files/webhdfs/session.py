"""The cached sign-in of one WebHDFS connection on a node with security turned on: its user and that user's rights."""

from __future__ import annotations

from dataclasses import dataclass, field

from loggos.files.commands import Caller
from loggos.files.webhdfs.path_grants import PathGrants
from loggos.security.access import Client, TrackedConnection
from loggos.security.grants import Principal


@dataclass(eq=False, slots=True)
class Session:
    """The result of checking the credentials of a connection's latest request, which later requests with the same ones reuse.

    `caller` is None for an anonymous client, and `grants` is None for a client that needs none. The credentials are checked again
    from `valid_until_ms` on. While `is_catching_up`, the connection serves nothing, so a change of rights need not close it.
    """

    client: Client
    principal: Principal
    caller: Caller | None
    grants: PathGrants | None
    credentials: bytes = field(repr=False)
    valid_until_ms: int
    is_catching_up: bool = False
    tracked: TrackedConnection | None = None
