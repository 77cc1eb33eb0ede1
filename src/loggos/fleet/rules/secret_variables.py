"""Which environment variables a secret may set."""

from __future__ import annotations

import re
from typing import Final

from loggos.fleet.state.applications import VARIABLE

_SET_BY_THE_FLEET: Final = re.compile(r"PORT|PATH|VIRTUAL_ENV|LOGGOS_\w*")


def is_variable(name: str) -> bool:
    """Return whether a shell accepts this as the name of a variable."""
    return VARIABLE.fullmatch(name) is not None


def is_reserved(name: str) -> bool:
    """Return whether the fleet sets this variable, so that no secret may."""
    return _SET_BY_THE_FLEET.fullmatch(name) is not None


def variable_problem(name: str) -> str:
    """Return why a secret cannot set this variable, or ""."""
    if not is_variable(name):
        return "the name of a variable has letters, digits and _, and no digit first"
    return f"the fleet sets {name} itself" if is_reserved(name) else ""


def as_variable(value: bytes) -> str | None:
    """Return a secret as a variable's value, or None if it is not text. A single line loses the end that `echo` adds."""
    if value.count(b"\n") == 1:
        value = value.removesuffix(b"\r\n").removesuffix(b"\n")
    try:
        return None if b"\0" in value else value.decode()
    except UnicodeDecodeError:
        return None
