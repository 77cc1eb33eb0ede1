"""Does an error speak against the end point? Only what a server did, or left undone, counts against it.

Not the server's: the pool's own refusals, answers with a status below 500, cancellation, errors in the caller's code, a request
that could not be written, a client's own connection limit, a machine without free ports, descriptors or name service.
`ValueError` and `RuntimeError` do count: decoders raise them for broken answers. `Lease.given_up` excuses any error.
Must not know: HTTP clients. They need not be installed, so their errors are told by name.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Collection
from typing import Final

from loggos.balance.pool.errors import PoolError
from loggos.base.limits import ERROR_CAUSES_MAX

PROGRAMMING_ERRORS: Final = (  # errors in a program, not in what it was answered
    ArithmeticError, AssertionError, AttributeError, BufferError, ImportError, LookupError, MemoryError, NameError,
    NotImplementedError, RecursionError, ReferenceError, SyntaxError, TypeError, UnicodeEncodeError,
)  # fmt: skip
LOCAL_ERRNOS: Final = frozenset(  # this machine's want of something
    (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.EADDRNOTAVAIL, errno.ENETDOWN, socket.EAI_AGAIN)
)
CLIENT_ERRORS: Final = frozenset(  # package and class of errors that clients raise before anything is sent
    f"{package}.{name}"
    for package, names in {
        "httpcore": "LocalProtocolError PoolTimeout UnsupportedProtocol",
        "httpx": "CookieConflict InvalidURL LocalProtocolError PoolTimeout StreamError TooManyRedirects UnsupportedProtocol",
        "aiohttp": "InvalidURL NonHttpUrlClientError RedirectClientError TooManyRedirects",
        "requests": "InvalidHeader InvalidJSONError InvalidProxyURL InvalidSchema InvalidURL MissingSchema StreamConsumedError "
        "TooManyRedirects URLRequired UnrewindableBodyError",
        "urllib3": "ClosedPoolError EmptyPoolError LocationValueError UnrewindableBodyError",
        "h11": "LocalProtocolError",
        "redis": "DataError MaxConnectionsError",
    }.items()
    for name in names.split()
)


def blames(error: BaseException) -> bool:
    """Whether `error` speaks against the end point that was asked. A status is looked for where aiohttp, httpx and requests have
    it: `error.status`, `error.response.status_code`."""
    if not isinstance(error, Exception):
        return False
    if isinstance(error, PoolError):
        return isinstance(error, TimeoutError)
    status = getattr(error, "status", None)
    if status is None:
        status = getattr(getattr(error, "response", None), "status_code", None)
    if isinstance(status, int) and 100 <= status < 500:
        return _is_a(error.__cause__, ("aiohttp.HttpProcessingError",))  # aiohttp's 400 for an answer that is not HTTP
    return not is_local_error(error)


def is_local_error(error: BaseException) -> bool:
    """Whether this side failed: the error itself says so, or one that it was raised from."""
    if isinstance(error, PROGRAMMING_ERRORS) or _is_body_error(error):
        return True
    cause: BaseException | None = error
    for _ in range(ERROR_CAUSES_MAX):
        if cause is None:
            return False
        if _is_a(cause, CLIENT_ERRORS):
            return True
        if isinstance(cause, OSError) and (cause.errno in LOCAL_ERRNOS or cause.filename is not None):
            return True  # with a file's name: a file failed, no connection
        cause = cause.__cause__
    return False


def _is_body_error(error: BaseException) -> bool:
    """aiohttp reports a body that could not be made as a broken connection; the cause is the body's own error."""
    cause = error.__cause__
    return _name(type(error)) == "aiohttp.ClientConnectionError" and cause is not None and not isinstance(cause, OSError)


def _is_a(error: BaseException | None, names: Collection[str]) -> bool:
    return any(_name(kind) in names for kind in type(error).__mro__)


def _name(kind: type) -> str:
    return f"{kind.__module__.partition('.')[0]}.{kind.__name__}"
