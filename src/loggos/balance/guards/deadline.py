"""Deadlines. One is set where a request enters the system, and each downstream call gets the remaining time.

Within a process a deadline is a time on its monotonic clock. Clocks differ between processes, so the remaining time is sent
instead, in gRPC's format: up to eight digits and a unit (H, M, S, m, u or n), rounded down.

Sources: gRPC over HTTP2, "Timeout" (grpc-timeout); the SRE book, chapter 22, "Latency and deadlines".
"""

from __future__ import annotations

from dataclasses import dataclass
from math import isfinite
from typing import Final

from loggos.base.errors import ClientError, ConfigError

UNITS_S: Final = {"n": 1e-9, "u": 1e-6, "m": 1e-3, "S": 1.0, "M": 60.0, "H": 3600.0}
DIGITS_MAX: Final = 8


@dataclass(frozen=True, slots=True, order=True)
class Deadline:
    """The time by which a request must finish, in seconds of this process's monotonic clock."""

    at_s: float

    @staticmethod
    def after(now_s: float, timeout_s: float) -> Deadline:
        """Return the deadline `timeout_s` from now. Raises ConfigError if that is negative or not finite."""
        if not isfinite(timeout_s) or timeout_s < 0:
            raise ConfigError(f"invalid timeout of {timeout_s!r} s: use 0 or more seconds")
        return Deadline(now_s + timeout_s)

    @staticmethod
    def parse(text: str, now_s: float) -> Deadline:
        """Return the deadline for a remaining time in gRPC's format. Raises ClientError if the text is malformed."""
        digits = text[:-1]
        unit = text[-1:]
        if not (0 < len(digits) <= DIGITS_MAX and digits.isascii() and digits.isdigit() and unit in UNITS_S):
            raise ClientError(
                f"invalid timeout {text[:20]!r}: send one to eight digits and a unit of H, M, S, m, u, n, such as 250m"
            )
        return Deadline(now_s + int(digits) * UNITS_S[unit])

    def text(self, now_s: float) -> str:
        """Return the remaining time in gRPC's format, in the finest unit that fits."""
        left_s = self.left_s(now_s)
        for unit, size_s in UNITS_S.items():
            count = int(left_s / size_s)
            if len(str(count)) <= DIGITS_MAX:
                return f"{count}{unit}"
        return "9" * DIGITS_MAX + "H"

    def left_s(self, now_s: float) -> float:
        """Return the remaining seconds, or 0 if the deadline has passed."""
        return max(0.0, self.at_s - now_s)

    def is_expired(self, now_s: float) -> bool:
        """Return whether the deadline has passed."""
        return now_s >= self.at_s

    def has_time_for(self, needed_s: float, now_s: float) -> bool:
        """Return whether work that starts at `now_s` and takes `needed_s` seconds would finish by this deadline."""
        return not self.is_expired(now_s) and needed_s <= self.at_s - now_s

    def within(self, now_s: float, timeout_s: float) -> Deadline:
        """Return the deadline for a subtask: the earlier of this one and `timeout_s` from now."""
        return min(self, Deadline.after(now_s, timeout_s))
