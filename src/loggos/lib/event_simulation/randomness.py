"""The interface of random number sources, which the caller always passes in.

Each purpose (arrivals, work, each policy) has its own stream, so two policies see the same requests at the same times however
many numbers they draw. With such common random numbers, differences show in shorter runs.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeAlias


class RandomSource(Protocol):
    """A source of uniform random numbers, such as `random.Random(seed)`."""

    def random(self) -> float:
        """Return a uniform random number in [0, 1)."""
        ...


# Returns the stream for a named purpose, for example `lambda purpose: random.Random(f"{seed} {purpose}")`.
RandomStreams: TypeAlias = Callable[[str], RandomSource]
