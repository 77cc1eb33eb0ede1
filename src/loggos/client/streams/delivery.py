"""Tracks the outcome of the Kafka records of one call, so that a thread or task can wait for the brokers' acknowledgements."""

from __future__ import annotations

import sys
import threading
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from typing import Any, Final

from loggos.base.errors import LoggosError
from loggos.client.streams.records import NotSent, Sent, TopicError

_NEVER: Final = sys.maxsize


class Delivery:
    """The pending outcome of the records of one call, which are numbered from 0. One caller may wait for it.

    An object or a Future for every record would cost more than sending it, so records are only counted. `error` belongs to the
    failed record with the lowest number, in whichever order the partitions answer.
    """

    __slots__ = ("_error_index", "_failed", "_last", "_lock", "_waiter", "_wake_at", "acknowledged", "error", "offered")

    def __init__(self) -> None:
        self.offered = 0  # written by the caller's thread
        self.acknowledged = 0  # written by the producer's thread
        self.error: LoggosError | None = None
        self._error_index = _NEVER
        self._failed = 0
        self._last: Any = None  # the latest report of success
        self._lock = threading.Lock()  # for failures and the waiter
        self._waiter: Future[None] | None = None
        self._wake_at = _NEVER  # how many outcomes the waiter needs

    def succeed(self, message: Any) -> None:
        """Count a record as acknowledged. `message` is librdkafka's report of it."""
        self._last = message
        self.acknowledged += 1
        if self.acknowledged + self._failed >= self._wake_at:
            self._wake()

    def fail(self, index: int, error: LoggosError) -> None:
        """Count record number `index` as failed with `error`. Any thread may call this."""
        with self._lock:
            if index < self._error_index:
                self._error_index = index
                self.error = error
            self._failed += 1
        self._wake()

    def refuse(self, error: LoggosError) -> None:
        """Count one more record, which failed with `error` before a producer took it."""
        self.offered += 1
        self.fail(self.offered - 1, error)

    def finished(self, pending_max: int = 0) -> Future[None]:
        """Return a future that completes when all but `pending_max` records are acknowledged or have failed.

        Cancelling it does not affect the records.
        """
        waiter: Future[None] = Future()
        with self._lock:
            self._waiter = waiter
            self._wake_at = self.offered - pending_max
        self._wake()  # after the waiter is in place, so that one of the two threads completes it
        return waiter

    def position(self) -> Sent:
        """Return the partition and offset of a single record that has finished, or raise the error with which it failed."""
        if self.error is not None:
            raise self.error
        return Sent(self._last.partition(), self._last.offset())

    def count(self) -> int:
        """Return the number of records once all have finished, or raise a TopicError that names the first that failed."""
        if self.error is None:
            return self.acknowledged
        failure = NotSent(str(self.error)) if isinstance(self.error, NotSent) else TopicError(str(self.error))
        failure.index = self._error_index
        failure.acknowledged = self.acknowledged
        failure.add_note(f"The value at index {failure.index} failed; {self.acknowledged} values were acknowledged.")
        raise failure

    def _wake(self) -> None:
        with self._lock:
            waiter = self._waiter
            if waiter is None or self.acknowledged + self._failed < self._wake_at:
                return
            self._waiter = None
            self._wake_at = _NEVER
        with suppress(InvalidStateError):  # cancelled
            waiter.set_result(None)
