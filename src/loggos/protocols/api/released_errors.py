"""Recognises errors by their text, because processes of published releases send or forward these errors without a code.

Besides nodes, two kinds of process send them. An *agent* manages users' tasks on its node, and a *runner* starts the tasks'
processes for the agent. A *volume* is a task's persistent directory.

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
# The start of the error that the program which archives a volume prints if the volume was written to meanwhile.
FILES_CHANGED: Final = "files changed while they were read"
_UNKNOWN_FIELD: Final = re.compile(r"unknown field `(\w+)`")
# The first text reports a request that a runner does not know, and the second a request that another agent does not know.
_UNKNOWN_CALLS: Final = ("it does not know the call", "its agent does not know the request")


def code_of_message(message: str) -> ErrorCode | None:
    """Return the code that the current release sends with this error message, or None if the HTTP status gives the code."""
    for pattern, code in _CODES:
        if pattern.match(message):
            return code
    return None


def unknown_field(error: Exception) -> str:
    """Return the argument for which an older node has rejected a call of an API, or "" if the error has another cause."""
    found = _UNKNOWN_FIELD.search(str(error))
    return found[1] if found else ""


def is_unknown_call(error: Exception) -> bool:
    """Return whether a runner, or another node's agent, has rejected a request because its release predates that request."""
    return any(text in str(error) for text in _UNKNOWN_CALLS)


def have_files_changed(output: str) -> bool:
    """Return whether the output that a runner returns for a volume's archiver says that files changed during the copy."""
    return FILES_CHANGED in output


def has_found_no_node(note: str) -> bool:
    """Return whether a remote command's session has ended because no node could run its task.

    `note` is the reason for the end, from the reply of the endpoint `exec.read`.
    """
    return "found no node" in note
