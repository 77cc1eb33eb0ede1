"""What has been agreed with a client, and what is said when its connection ends."""

from __future__ import annotations

from typing import Final

CONNECTING: Final = 0  # nothing yet
ATTACHING: Final = 1  # its connect request is with the log
READ_ONLY: Final = 2  # it reads at a node without a leader, and has no session here
LIVE: Final = 3
ENDING: Final = 4  # no further requests are read; what is outstanding is answered, then the connection closes
CLOSED: Final = 5

# what is written to the log of events when a connection ends; nothing where the client is through
DISCONNECTED: Final = "client disconnected"
REFUSED: Final = "client refused"
BAD_FRAME: Final = "bad frame"
AUTHENTICATION_FAILED: Final = "authentication failed"
NO_EVENT: Final = ""
