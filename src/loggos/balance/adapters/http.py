"""What HTTP says about end points and about sending again; shared by the adapters. Pure.

- A status of 500 and above speaks against the end point, a lower one does not.
- 502, 503 and 504 mean that another end point may do better: such an answer is tried again where that is allowed.
- `Retry-After` says how long not to send the request there again, in seconds or as a date (RFC 9110, section 10.2.3).
- Methods that RFC 9110 calls idempotent may be sent again, others only if nothing of them was sent.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from functools import lru_cache
from typing import Final

from loggos.balance.middleware.header import HEADER, parse_report
from loggos.balance.pool.calls import CallPlan, Verdict
from loggos.base.limits import HTTP_PLANS_KEPT

IDEMPOTENT: Final = frozenset(("GET", "HEAD", "PUT", "DELETE", "OPTIONS", "TRACE"))  # RFC 9110, section 9.2.2
RETRIED: Final = frozenset((502, 503, 504))
SECONDS_DIGITS_MAX: Final = 9  # of Retry-After: 30 years
MISSING: Final = "{library} is not installed, and {module} needs it: pip install 'loggos[balance]'"

__all__ = ["HEADER", "IDEMPOTENT", "MISSING", "RETRIED", "planned", "verdict"]


@lru_cache(HTTP_PLANS_KEPT)
def planned(plan: CallPlan, method: str, replayable: bool, unsent: tuple[type[BaseException], ...]) -> CallPlan:
    """A pool's plan for one request: `idempotent` there is for every method, otherwise the method says it. What has a body that
    cannot be read again is sent once. `unsent`: the client's errors that show that nothing was sent."""
    idempotent = replayable and (plan.idempotent or method in IDEMPOTENT)
    return replace(plan, idempotent=idempotent, unsent=unsent if replayable else ())


def verdict(status: int, headers: Mapping[str, str] | str | None = None, *, may_repeat: bool, load: str | None = None) -> Verdict:
    """Judge an end point by its response. `headers` are looked up in lower case.

    In their place a caller may pass only the value of the header HEADER, or None, by position or as `load`.
    """
    if headers is None or isinstance(headers, str):
        headers = {HEADER: value} if (value := headers or load) else {}
    retry = may_repeat and status in RETRIED
    return Verdict(status < 500, parse_report(headers.get(HEADER)), retry, _retry_after_s(headers) if retry else 0.0)


def _retry_after_s(headers: Mapping[str, str]) -> float:
    """Seconds of `Retry-After`; 0: it is absent, over, or nonsense. A date is compared with the server's own `Date`."""
    value = headers.get("retry-after", "").strip()
    if value.isascii() and value.isdigit():
        return float(value[:SECONDS_DIGITS_MAX])
    until, now = _date(value), _date(headers.get("date", "")) or datetime.now(UTC)
    return max((until - now).total_seconds(), 0.0) if until is not None else 0.0


def _date(text: str) -> datetime | None:
    try:
        date = parsedate_to_datetime(text)
    except ValueError:
        return None
    return date if date.tzinfo is not None else date.replace(tzinfo=UTC)
