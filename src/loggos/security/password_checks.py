"""Limits how fast a password can be guessed, however many connections the guesser opens.

Delaying the answer to a failed sign-in is not enough: a guesser can take a missing answer for a failure, and continue on another
connection. So after a few failures the check itself must wait, whether the password is right or not.

The limit holds for each pair of a client address and a user, so that a guesser locks out neither other users nor that user at
other addresses.
"""

from __future__ import annotations

import asyncio
from typing import Final

FREE_FAILURES: Final = 5  # checks that may fail in quick succession
CHECK_INTERVAL_S: Final = 1.0  # between further checks that fail
TURN_WAIT_MAX_S: Final = 5.0  # with the delay of a failure, this still fits into the deadline for signing in
_SLEEP_MIN_S: Final = 0.001  # the resolution of the event loop's timers


class PasswordChecks:
    """A token bucket for each client address and user. A failed check takes a token, and a check needs one to be left."""

    def __init__(self) -> None:
        # When each bucket is full again, the one with the oldest failure first. Full buckets are dropped, which bounds the size.
        self._full_s: dict[tuple[str, str], float] = {}

    async def wait_for_turn(self, host: str, user: str) -> bool:
        """Wait until a password of `user` from the address `host` may be checked. Return False after TURN_WAIT_MAX_S.

        Check the password and call `record_failure` without awaiting anything in between, or other waiters get the same turn.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + TURN_WAIT_MAX_S
        while (key := (host, user)) in self._full_s:
            turn_s = self._full_s[key] - (FREE_FAILURES - 1) * CHECK_INTERVAL_S
            if turn_s <= loop.time():
                break
            if turn_s > deadline_s:
                return False
            await asyncio.sleep(max(turn_s - loop.time(), _SLEEP_MIN_S))
        return True

    def record_failure(self, host: str, user: str) -> None:
        """Take a token, because a wrong password for `user` came from the address `host`."""
        now_s = asyncio.get_running_loop().time()
        self._full_s[host, user] = max(self._full_s.pop((host, user), now_s), now_s) + CHECK_INTERVAL_S
        while True:
            oldest = next(iter(self._full_s))
            if self._full_s[oldest] > now_s:
                break
            del self._full_s[oldest]
