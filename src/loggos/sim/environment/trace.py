"""The trace of a run (a running hash, counters and optional readable lines), and the random streams that feed into it.

Everything that could differ between two runs of a seed is hashed: each callback (virtual time, serial number, incarnation), each
random draw, and the bytes of each delivery. Numbers are buffered before hashing, which keeps it cheap. `checkpoints` holds the
hash at each virtual second, to find the first second in which two runs diverge.
"""

from __future__ import annotations

import hashlib
import random
from array import array
from typing import Final
from zlib import crc32

_FLUSH_NUMBERS: Final = 1 << 13


class Trace:
    """The trace of one run. With `record`, it also keeps readable lines, which is slow (for `--trace`)."""

    def __init__(self, record: bool = False) -> None:
        self.recording = record
        self.lines: list[str] = []
        self.faults: dict[str, int] = {}  # the faults that actually fired, by kind
        self.probes: dict[str, int] = {}  # rare paths that were reached, by name
        self.checkpoints: list[tuple[int, str]] = []
        self.steps = 0
        self.numbers = array("d")
        self._hash = hashlib.blake2b(digest_size=16)
        self._second = 0

    def step(self, now: float, serial: int, incarnation: int) -> None:
        """Hash a callback that is about to run."""
        self.steps += 1
        self.numbers.extend((now, serial, incarnation))
        if len(self.numbers) > _FLUSH_NUMBERS:
            self.flush()

    def draw(self, value: float) -> float:
        """Hash a random value and return it."""
        self.numbers.append(value)
        return value

    def delivery(self, incarnation: int, data: bytes) -> None:
        """Hash the size and checksum of delivered bytes."""
        self.numbers.extend((incarnation, len(data), crc32(data)))

    def event(self, now: float, host: str, label: str, detail: str = "") -> None:
        """Hash an event by its text, and keep it as a line when recording."""
        text = f"{host} {label} {detail}"
        self.numbers.extend((now, crc32(text.encode())))
        if self.recording:
            self.lines.append(f"{now:12.6f}  {text}")

    def line(self, now: float, host: str, label: str, detail: str) -> None:
        """Keep a line without hashing it, for something that is hashed elsewhere. Call it only when `recording` is set."""
        self.lines.append(f"{now:12.6f}  {host} {label} {detail}")

    def fault(self, now: float, host: str, kind: str, detail: str = "") -> None:
        """Count a fault that fired, and trace it as an event."""
        self.faults[kind] = self.faults.get(kind, 0) + 1
        self.event(now, host, "fault " + kind, detail)

    def probe(self, name: str) -> None:
        """Count a rare path that was reached."""
        self.probes[name] = self.probes.get(name, 0) + 1

    def second(self, now: float) -> None:
        """Take a checkpoint if the virtual time has entered a new second."""
        if int(now) > self._second:
            self._second = int(now)
            self.flush()
            self.checkpoints.append((self._second, self._hash.hexdigest()))

    def flush(self) -> None:
        """Hash the buffered numbers."""
        self._hash.update(self.numbers.tobytes())
        del self.numbers[:]

    def digest(self) -> str:
        """Return the hash of the trace so far, in hexadecimal."""
        self.flush()
        return self._hash.hexdigest()

    def first_difference(self, other: Trace) -> int | None:
        """Return the first virtual second in which two runs differ, or None."""
        for (second, mine), (_, theirs) in zip(self.checkpoints, other.checkpoints, strict=False):
            if mine != theirs:
                return second
        return None if self.digest() == other.digest() else self._second


class RandomStream(random.Random):
    """A named random stream. It depends only on the seed and the name, and every draw is hashed into the trace."""

    def __init__(self, trace: Trace, seed: int, name: str) -> None:
        self._trace: Trace | None = None
        super().__init__(f"{seed}/{name}")
        self._trace = trace

    def __new__(cls, *args: object) -> RandomStream:
        return random.Random.__new__(cls, 0)  # type: ignore[call-arg,unused-ignore]

    def random(self) -> float:
        value = super().random()
        if self._trace is not None:
            self._trace.numbers.append(value)
        return value

    def getrandbits(self, k: int) -> int:
        value = super().getrandbits(k)
        if self._trace is not None:
            self._trace.numbers.append(float(value & 0xFFFFFFFFFFFF))
        return value

    def chance(self, probability: float) -> bool:
        """Return True with the given probability. A probability of 0 consumes no randomness."""
        return probability > 0 and self.random() < probability
