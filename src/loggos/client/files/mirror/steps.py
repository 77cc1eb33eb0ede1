"""The work of a mirror on one file."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import NamedTuple

OnProgress = Callable[[int], object]  # takes the number of bytes of a chunk that was written


class Step(NamedTuple):
    """How to mirror the file `name`. `is_same` says whether the target has an exact copy, and `copy` makes and verifies one.

    Both may raise OSError. A step `is_quick` if neither sends a request, and `is_download` if its target is local.
    """

    name: str
    is_same: Callable[[], bool]
    copy: Callable[[OnProgress], None]
    is_quick: bool = False
    is_download: bool = False


def one_by_one(names: Iterable[str], is_same: Callable[[str], bool], copy: Callable[[str, OnProgress], None]) -> Iterator[Step]:
    """Yield steps that each do all of their own work."""
    return (Step(name, partial(is_same, name), partial(copy, name)) for name in names)
