"""The znode that says which generation of a database takes its commits. generations.py has the rules for changing it."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec

GENERATION_ZNODE: Final = "generation"  # below the database's namespace


class Generation(msgspec.Struct, frozen=True):
    """A database's latest generation."""

    number: int = 0
    holders: tuple[int, ...] = ()  # ids of volumes
    founded: int = 0  # the latest generation that may have accepted commits
    is_copy: bool = False  # so it must not start empty, even if an apply interrupts its restore


def founded_generation(znode: bytes) -> int:
    """Return `Generation.founded` from the znode's data, or 0 if the znode is empty or holds something else."""
    with suppress(msgspec.MsgspecError, UnicodeError):
        return msgspec.json.decode(znode, type=Generation).founded
    return 0
