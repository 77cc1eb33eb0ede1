"""The bound on how long a call of the fleet's API may wait for news."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

WAIT_MS_MAX: Final = 20_000  # of a long poll, so that a client can tell an agent that hangs from one that waits
WaitMs = Annotated[int, msgspec.Meta(ge=0, le=WAIT_MS_MAX)]
