"""Writes the administrative changes that Kafka clients make to the audit log of a secured broker.

A change is logged if it was made or its outcome is unknown. Records, offset commits and transactions are not administration.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.streams.kafka.apis import Request


def audit(request: Request, action: str, *, is_certain: bool = True, **details: object) -> None:
    """Log a change that the request's client made, or without `is_certain` may have made. An unsecured broker logs nothing."""
    caller = request.connection.caller
    if caller is not None:
        caller.audit(action, **details, **({} if is_certain else {"outcome": "unknown"}))


@contextmanager
def audited(request: Request, action: str, *, changes_nothing: bool = False, **details: object) -> Iterator[None]:
    """Log the change that the enclosed code proposes, unless that code raises a KafkaError other than REQUEST_TIMED_OUT.

    With `changes_nothing`, as for a request that only validates, a success is not logged.
    """
    try:
        yield
    except KafkaError as failure:
        if failure.code == Code.REQUEST_TIMED_OUT:
            audit(request, action, is_certain=False, **details)
        raise
    if not changes_nothing:
        audit(request, action, is_certain=True, **details)
