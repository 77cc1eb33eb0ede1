"""Declares the options that the reverts of applications and of workloads share."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal

from loggos.base.errors import InputError
from loggos.protocols.api.endpoint import Arguments

Access = Literal["current", "old"]
KEPT_SHOWN: Final = 20  # an import may have changed hundreds of secrets


class RevertOptions(Arguments, frozen=True, kw_only=True):
    """What a revert restores besides the code and its settings. By default it keeps the current secrets and restrictions."""

    # Clients send False rather than leaving it out, so that an agent which would restore the secrets rejects the call.
    old_secrets: bool | None = None
    access: Access | None = None  # None is "current", but rejects a revert whose code may not work that way


def chosen_access(*, old: bool, current: bool) -> Access | None:
    """Return the option `access` for a user's flags. Raises InputError."""
    if old and current:
        raise InputError("--old-access contradicts --current-access: keep one of them")
    if old:
        return "old"
    return "current" if current else None


def describe_kept(kept: Sequence[str]) -> str:
    """Return a sentence about what a revert has kept, or ""."""
    more = f" and {len(kept) - KEPT_SHOWN} more" if len(kept) > KEPT_SHOWN else ""
    return f"Not reverted: {', '.join(kept[:KEPT_SHOWN])}{more}." if kept else ""
