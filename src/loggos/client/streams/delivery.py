"""Tracks the outcome of sending one Kafka record, so that a thread or task can wait for the broker's acknowledgement."""

from __future__ import annotations

from concurrent.futures import Future, InvalidStateError
from contextlib import suppress

from loggos.base.errors import LoggosError
from loggos.client.streams.records import Sent


class Delivery:
    """The pending outcome of sending one Kafka record. Any thread may complete it once, and one caller may wait for it.

    A Future for every record would cost more than sending it, so one is created only for a caller that has to wait.
    """

    __slots__ = ("_sent", "_waiter", "error", "is_done")

    def __init__(self) -> None:
        self.is_done = False
        self.error: LoggosError | None = None
        self._sent: Sent | None = None
        self._waiter: Future[None] | None = None

    def succeed(self, sent: Sent) -> None:
        """Mark the record as acknowledged by the broker, at the partition and offset in `sent`."""
        self._sent = sent
        self._finish()

    def fail(self, error: LoggosError) -> None:
        """Mark the sending of the record as failed with `error`."""
        self.error = error
        self._finish()

    def finished(self) -> Future[None]:
        """Return a future that completes when the record is acknowledged or has failed.

        Cancelling it does not affect the record.
        """
        waiter = self._waiter = Future()
        if self.is_done:  # checked after the waiter is in place, so that one of the two threads completes it
            self._finish()
        return waiter

    def result(self) -> Sent:
        """Return the partition and offset of the sent record, or raise the error with which it failed. `is_done` must be true."""
        if self.error is not None:
            raise self.error
        assert self._sent is not None
        return self._sent

    def _finish(self) -> None:
        self.is_done = True
        if self._waiter is not None:
            with suppress(InvalidStateError):  # cancelled, or completed by the other thread
                self._waiter.set_result(None)
