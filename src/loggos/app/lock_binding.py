"""Binds a data service's work to a coordination lock, although the data process has no copy of the tree.

The service names the lock by its path and fencing token, and names the holder in its own format. On every node, the service's
state machine learns at the same index that the lock is bound, and later that it is gone (base/events.py). That state machine
records what depends on each token.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from loggos.coordination.commands import MACHINE_ID, encode_bind
from loggos.coordination.lock_binding import ResultCodesCodec
from loggos.node.remote.client import RemoteLog
from loggos.node.remote.mirror import FollowedMachine

COORDINATION: Final = MACHINE_ID
CODEC: Final = ResultCodesCodec()
FOLLOWED: Final = FollowedMachine(CODEC, None, replies=False)
_BOUND: Final = [0]

BindCallback = Callable[[bool | None], None]


class LockBinder:
    """Proposes BIND commands for all services of one data process."""

    def __init__(self, log: RemoteLog) -> None:
        self._log = log

    def bind(self, path: bytes, token: int, holder: bytes, on_done: BindCallback) -> None:
        """Bind `holder` to a lock, and call `on_done` with the result.

        True means that the lock is bound and the local state machine has applied that. False means that the lock is gone. None
        means that the outcome is unknown, and the caller should retry. Raises OverloadedError or NotReadyError if nothing was
        proposed.
        """
        on_outcome = lambda outcome: on_done(None if outcome is None else outcome.codes == _BOUND)
        self._log.propose(COORDINATION, encode_bind(path, token, holder), on_outcome)
