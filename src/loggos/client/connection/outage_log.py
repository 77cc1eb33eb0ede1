"""What a program's log is told of the connection: an outage when it lasts, with its reason, and its end.

kazoo warns at every try. Each try comes by here: the first of its reasons are kept, and put into one line now and then.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from loggos.base.limits import OUTAGE_LOG_FACTOR, OUTAGE_LOG_S
from loggos.client.timeouts import now_s

# of kazoo's connection: said at every try, or at every fail-over
_PER_ATTEMPT_MESSAGES = (
    "Connection dropped",
    "Connection time-out",
    "Transition to CONNECTING",
    "Cannot resolve",
    "Failed connecting",
)
_REASONS = ("Connection dropped", "Connection time-out", "Cannot resolve")


class SessionLogger(logging.Logger):
    """kazoo's logger, which also hears the session timeout that the server granted (kazoo tells it nowhere else)."""

    def __init__(self, name: str, clock: Callable[[], float] = now_s) -> None:
        super().__init__(name, logging.WARNING)
        self._clock = clock
        self.parent = logging.getLogger("loggos.client")
        self.negotiated_ms: int | None = None
        self.reason = ""  # why the last try failed
        self.servers = "the cluster"
        self._down_s: float | None = None  # since when; None while connected, and before the first connection
        self._log_after_s = OUTAGE_LOG_S

    def log(self, level: int, msg: object, *args: Any, **kwargs: Any) -> None:
        if isinstance(msg, str) and msg.startswith("Session created") and len(args) >= 3 and isinstance(args[2], int):
            self.negotiated_ms = args[2]
        super().log(level, msg, *args, **kwargs)

    def handle(self, record: logging.LogRecord) -> None:
        message = record.getMessage()
        if not message.startswith(_PER_ATTEMPT_MESSAGES):
            super().handle(record)
            return
        if message.startswith(_REASONS):
            self.reason = message[0].lower() + message[1:]
        self._log_when_due()

    def lost(self) -> None:
        """The connection broke."""
        if self._down_s is None:
            self._down_s, self._log_after_s = self._clock(), OUTAGE_LOG_S

    def connected(self) -> None:
        if self._down_s is not None and self._log_after_s > OUTAGE_LOG_S:
            self._warn(f"connected again to {self.servers}, after {self._clock() - self._down_s:.0f} s")
        self._down_s, self.reason = None, ""

    def _log_when_due(self) -> None:
        if self._down_s is not None and self._clock() - self._down_s >= self._log_after_s:
            self._log_after_s *= OUTAGE_LOG_FACTOR
            reason = f" ({self.reason})" if self.reason else ""
            self._warn(f"no server of {self.servers} has answered for {self._clock() - self._down_s:.0f} s{reason}; trying on")

    def _warn(self, message: str) -> None:
        super().handle(self.makeRecord(self.name, logging.WARNING, __file__, 0, message, (), None))
