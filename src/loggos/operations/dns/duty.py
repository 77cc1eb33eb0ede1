"""The monitor's duty that keeps the DNS records. It runs on the leader, while [proxy.dns] is set."""

from __future__ import annotations

import logging
import time
from contextlib import suppress
from typing import Final

import msgspec

from loggos.base.errors import LoggosError, NotReadyError
from loggos.operations.dns.keeper import RecordKeeper
from loggos.operations.dns.providers import open_zone
from loggos.operations.dns_plan import DNS, RECORDS, DnsState
from loggos.operations.monitor.context import DutyContext

logger = logging.getLogger(__name__)

RETRY_S: Final = 1.0
FAILED_PASSES_MAX: Final = 15  # in a row, which is more than an election explains


class _Setting:
    """The `StateStore` of keeper.py, on the monitor's node."""

    def __init__(self, context: DutyContext) -> None:
        self._context = context

    def read(self) -> tuple[DnsState, int]:
        row = next((each for each in self._context.settings(DNS) if each.name == RECORDS), None)
        if row is None:
            return DnsState(), 0
        with suppress(msgspec.MsgspecError):
            return msgspec.convert(row.value, DnsState, str_keys=True), row.version
        return DnsState(), row.version

    def write(self, state: DnsState, expected: int) -> int:
        self._context.alive()
        if self._context.stop.is_set():
            raise NotReadyError("this node has stopped leading")
        return self._context.put(DNS, RECORDS, state, expected)


def run(context: DutyContext) -> None:
    """Advance the records whenever a machine or the settings change, until the duty is stopped."""
    keeper = RecordKeeper(
        _Setting(context), open_zone, now_ms=lambda: int(time.time() * 1000), current_plan=lambda: context.view.assignment.dns
    )
    failed_passes = 0
    pause_s = 0.0
    while context.wait(pause_s):
        plan = context.view.assignment.dns
        pause_s = RETRY_S
        try:
            if plan is not None:
                next_pass_ms = keeper.advance(plan)
                pause_s = max(next_pass_ms / 1000 - time.time(), 0)
            failed_passes = 0
        except LoggosError as error:
            failed_passes += 1
            if failed_passes >= FAILED_PASSES_MAX:
                raise
            logger.info("DNS records interrupted", {"why": str(error)})
