"""The codes of the errors of the admin API and the fleet's API. A client decides by the code, and only shows the message.

An error is `{"error": MESSAGE}` with an HTTP status from 400 on. The status gives the code, unless the object also has a "code".
"""

from __future__ import annotations

from enum import StrEnum
from http import HTTPStatus
from typing import Final


class ErrorCode(StrEnum):
    """Why a call was rejected."""

    INVALID = "invalid"
    UNAUTHENTICATED = "unauthenticated"
    FORBIDDEN = "forbidden"
    NOT_FOUND = "not_found"  # what the arguments name
    CONFLICT = "conflict"  # with the cluster's present state
    UNAVAILABLE = "unavailable"  # the node, or a process that it needs
    UNKNOWN_ENDPOINT = "unknown_endpoint"  # the node is of an earlier release
    UNKNOWN_METRIC = "unknown_metric"  # in a query of the history


_BY_STATUS: Final[dict[int, ErrorCode]] = {
    HTTPStatus.UNAUTHORIZED: ErrorCode.UNAUTHENTICATED,
    HTTPStatus.FORBIDDEN: ErrorCode.FORBIDDEN,
    HTTPStatus.NOT_FOUND: ErrorCode.NOT_FOUND,
    HTTPStatus.CONFLICT: ErrorCode.CONFLICT,
}


def code_of_status(status: int) -> ErrorCode:
    """Return the code of an error that names none."""
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return ErrorCode.UNAVAILABLE
    return _BY_STATUS.get(status, ErrorCode.INVALID)
