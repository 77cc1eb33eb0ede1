"""The states of a client connection. They are ordered, and a connection only moves forward."""

from __future__ import annotations

from typing import Final

CONNECTING: Final = 0  # no connect request yet
ATTACHING: Final = 1  # the connect request is being processed
READ_ONLY: Final = 2  # served in read-only mode, without an attached session
LIVE: Final = 3
ENDING: Final = 4  # no more requests are read; the outstanding ones are answered, and then the connection closes
CLOSED: Final = 5
