"""The header fields X-Request-Id and X-Request-Start, by which a backend's logs and monitoring can follow a proxied request.

A request that arrives with an id keeps it, because callers correlate by it and some sign it. The id goes into the access log and
into error pages, so an id that would need escaping is replaced. Only a trusted load balancer in front of the proxy may supply the
start time, since an autoscaler may act on it.

`held` is always the request's header fields that the proxy interprets itself, by their names in lower case.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from time import time
from typing import Final

from loggos.protocols.access_lines import REQUEST_ID

ID: Final = b"x-request-id"
START: Final = b"x-request-start"
ID_LINE: Final = b"X-Request-Id: %b\r\n"
_OWN_LINES: Final = ID_LINE + b"X-Request-Start: t=%.3f\r\n"  # seconds since 1970, as is usual with nginx
_PASSED_LINES: Final = ID_LINE + b"X-Request-Start: %b\r\n"
_SAFE_ID: Final = re.compile(REQUEST_ID.encode())
_TIME: Final = re.compile(rb"(?:t=)?[0-9]{1,20}(?:\.[0-9]{1,9})?")
_BATCH_IDS: Final = 256
# The template of a UUID of version 4 (RFC 9562, section 5.4), in which each x is a random digit. The space separates ids.
_UUID: Final = b"xxxxxxxx-xxxx-4xxx-8xxx-xxxxxxxxxxxx "


def _random_ids() -> Iterator[bytes]:
    """Yield random UUIDs. They are made in batches, since `uuid.uuid4` would add several percent to a request's CPU time."""
    while True:
        text = bytearray(os.urandom(len(_UUID) * _BATCH_IDS // 2).hex(), "ascii")  # Each byte gives 2 hexadecimal digits.
        # Write each fixed character of the template over the random digits, in all ids of the batch at once.
        for at, character in enumerate(_UUID):
            if character != ord("x"):
                text[at :: len(_UUID)] = bytes([character]) * _BATCH_IDS
        yield from bytes(text).split()


_IDS: Final = _random_ids()


def choose_id(held: dict[bytes, bytes]) -> bytes:
    """Return the request's own id if it has a safe one, or else a random id."""
    return held[ID] if ID in held and _SAFE_ID.fullmatch(held[ID]) else next(_IDS)


def mark_lines(request_id: bytes, held: dict[bytes, bytes], waited_s: float, is_trusted: bool) -> bytes:
    """Return both header lines for a request that arrived `waited_s` ago. `is_trusted` says that a trusted balancer sent it."""
    if is_trusted and START in held and _TIME.fullmatch(held[START]):
        return _PASSED_LINES % (request_id, held[START])
    return _OWN_LINES % (request_id, time() - waited_s)
