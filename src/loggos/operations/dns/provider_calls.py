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
    """Changes a set of records if anything is `added`, `removed` or `wanted`, and otherwise reads it."""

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
