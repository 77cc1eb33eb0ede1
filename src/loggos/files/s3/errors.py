"""The errors of S3. Clients tell them apart by their code."""

from __future__ import annotations

from loggos.base.errors import ClientError


class S3Error(ClientError):
    """A rejected S3 request, with its HTTP status and S3's error code. `details` are further elements of the error document."""

    def __init__(self, status: int, code: str, reason: str, **details: str) -> None:
        super().__init__(reason)
        self.status = status
        self.code = code
        self.reason = reason
        self.details = details
