"""What ties a data service's work to locks of coordination, though its process has no copy of the tree.

A service asks for a lock's very node, by path and token, for a holder that it names in its own words. On every node its
machine hears at the same index that the lock is bound, and later that it is gone (base/events.py): it remembers what hangs on
which token.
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
    """Of one data process, for all its services."""

    def __init__(self, log: RemoteLog) -> None:
        self._log = log

    def bind(self, path: bytes, token: int, holder: bytes, on_done: BindCallback) -> None:
        """`answer(True)`: it is bound, and the service's machine here has heard it. `answer(False)`: that lock is gone.
        `answer(None)`: it is unknown which, ask again. OverloadedError, NotReadyError: nothing was asked."""
        on_outcome = lambda outcome: on_done(None if outcome is None else outcome.codes == _BOUND)
        self._log.propose(COORDINATION, encode_bind(path, token, holder), on_outcome)
