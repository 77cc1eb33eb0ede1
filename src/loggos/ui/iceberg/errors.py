"""The catalog's errors, in the specification's error model. Clients choose their exception by the status and the type."""

from __future__ import annotations

from http import HTTPStatus

from starlette.responses import JSONResponse

from loggos.base.errors import LoggosError
from loggos.ui.failures import Failure, classify, describe


class CatalogError(LoggosError):
    """A request has failed. `kind` is the name of the exception in Iceberg's Java library."""

    def __init__(self, status: HTTPStatus, kind: str, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.kind = kind

    def response(self) -> JSONResponse:
        """Return the error as an IcebergErrorResponse."""
        # A challenge for Basic would make a browser ask for the secret, and then send it unasked (S12).
        headers = {"WWW-Authenticate": 'Bearer realm="loggos"'} if self.status == HTTPStatus.UNAUTHORIZED else None
        return JSONResponse({"error": {"message": str(self), "type": self.kind, "code": self.status}}, self.status, headers)


def as_catalog_error(error: Exception) -> CatalogError:
    """Translate an error of the cluster's clients. A missing file is damage, and must not look like a missing table."""
    if isinstance(error, CatalogError):
        return error
    match classify(error):
        case Failure.DENIED:
            return CatalogError(HTTPStatus.FORBIDDEN, "ForbiddenException", describe(error))
        case Failure.UNAVAILABLE:
            return CatalogError(HTTPStatus.SERVICE_UNAVAILABLE, "ServiceUnavailableException", describe(error))
        case _:
            return CatalogError(HTTPStatus.INTERNAL_SERVER_ERROR, "ServiceFailureException", describe(error))
