"""The error codes of a node's two HTTP APIs: the admin API, and the API of the fleet, which runs users' services.

A client chooses its reaction by the code. The message is only shown to the user.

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
    NOT_FOUND = "not_found"  # The object that the arguments name does not exist.
    CONFLICT = "conflict"  # The call conflicts with the cluster's present state.
    UNAVAILABLE = "unavailable"  # The node, or a process that the node needs, cannot serve the call.
    UNKNOWN_ENDPOINT = "unknown_endpoint"  # The node runs an earlier release, which lacks the endpoint.
    UNKNOWN_METRIC = "unknown_metric"  # A query of the recorded metrics names a metric that does not exist.


_BY_STATUS: Final[dict[int, ErrorCode]] = {
    HTTPStatus.UNAUTHORIZED: ErrorCode.UNAUTHENTICATED,
    HTTPStatus.FORBIDDEN: ErrorCode.FORBIDDEN,
    HTTPStatus.NOT_FOUND: ErrorCode.NOT_FOUND,
    HTTPStatus.CONFLICT: ErrorCode.CONFLICT,
}


def code_of_status(status: int) -> ErrorCode:
    """Return the code that an HTTP status implies, for an error whose object has no "code"."""
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return ErrorCode.UNAVAILABLE
    return _BY_STATUS.get(status, ErrorCode.INVALID)
