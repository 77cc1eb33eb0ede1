"""Recognises the errors that carry only text, because released nodes, agents and runners send or pass them on that way.

No other module may decide by the text of an error of Loggos. The texts here are part of the protocol, so they must not change.
"""

from __future__ import annotations

import re
from typing import Final

from loggos.protocols.api.error_codes import ErrorCode

_CODES: Final = (
    (re.compile(r"this (node|agent) has no route "), ErrorCode.UNKNOWN_ENDPOINT),
    (re.compile(r"a \w+ has no metric "), ErrorCode.UNKNOWN_METRIC),
)
FILES_CHANGED: Final = "files changed while they were read"  # begins that error of the program that packs a volume
_UNKNOWN_FIELD: Final = re.compile(r"unknown field `(\w+)`")
_UNKNOWN_CALLS: Final = ("it does not know the call", "its agent does not know the request")  # a runner's, and an agent's


def code_of_message(message: str) -> ErrorCode | None:
    """Return the code that a present node would send with an API's error, or None if its status gives the code."""
    for pattern, code in _CODES:
        if pattern.match(message):
            return code
    return None


def unknown_field(error: Exception) -> str:
    """Return the argument for which an older node has rejected a call of an API, or "" if the error has another cause."""
    found = _UNKNOWN_FIELD.search(str(error))
    return found[1] if found else ""


def is_unknown_call(error: Exception) -> bool:
    """Return whether a runner, or another node's agent, has rejected an agent's request because it is too old for it."""
    return any(text in str(error) for text in _UNKNOWN_CALLS)


def have_files_changed(output: str) -> bool:
    """Return whether the output that a runner returns for a volume's archiver says that files changed during the copy."""
    return FILES_CHANGED in output


def has_found_no_node(note: str) -> bool:
    """Return whether the `note` with which `exec.read` reports the end of a session says that no node took its task."""
    return "found no node" in note
