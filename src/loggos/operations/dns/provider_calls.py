"""The messages between a monitor and its child process for a DNS provider."""

from __future__ import annotations

import msgspec


class Login(msgspec.Struct, frozen=True):
    """The zone, with the text of the secret that has its credentials."""

    provider: str
    zone: str
    ttl_s: int
    credentials: str


class Call(msgspec.Struct, frozen=True):
    """A request to read or change the records of one name and type, such as "A".

    A change names the values to be `added` and `removed`, and the whole set that is `wanted` afterwards. A read leaves all empty.
    """

    name: str
    kind: str
    added: frozenset[str] = frozenset()
    removed: frozenset[str] = frozenset()
    wanted: frozenset[str] = frozenset()


class Result(msgspec.Struct, frozen=True):
    """The records that were read, or an error. One that `is_general` ends the session."""

    values: frozenset[str] = frozenset()
    ttl_s: int = 0
    error: str = ""
    is_general: bool = False
