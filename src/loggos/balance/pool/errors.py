"""The exceptions of a pool itself. Exceptions of a request, such as a refused connection, are raised unchanged."""

from __future__ import annotations

from loggos.base.errors import LoggosError


class PoolError(LoggosError):
    """The base class of a pool's own exceptions."""


class NoEndpointError(PoolError):
    """The pool has no endpoints, or none is eligible. The message names the excluded endpoints and the reasons."""


class BudgetExhaustedError(PoolError):
    """A failed attempt was not retried because the retry budget is exhausted. `__cause__` is the attempt's exception."""


class DeadlineExceededError(PoolError, TimeoutError):
    """A call or one of its attempts timed out, or too little time is left to send it. This is also a `TimeoutError`."""


class LimitedError(PoolError):
    """The request was not sent because the pool's concurrency limit is reached."""


class PoolClosedError(PoolError):
    """The pool is closed and accepts no more requests."""
