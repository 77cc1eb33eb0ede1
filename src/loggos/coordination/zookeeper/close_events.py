"""The log messages for the different reasons for which a ZooKeeper client's connection closes."""

from __future__ import annotations

import logging
from typing import Final

logger = logging.getLogger(__name__)

DISCONNECTED: Final = "client disconnected"
REFUSED: Final = "client refused"
BAD_FRAME: Final = "bad frame"
AUTHENTICATION_FAILED: Final = "authentication failed"
NO_EVENT: Final = ""  # a regular close is not logged


def log_close(event: str, address: str, port: int, session: int, reason: str) -> None:
    """Log the closing of a ZooKeeper client's connection with the message `event`, unless that is empty (NO_EVENT)."""
    if event and logger.isEnabledFor(logging.INFO):
        logger.info(event, {"client": f"{address}:{port}", "session": f"{session:#x}" if session else "none", "why": reason})
