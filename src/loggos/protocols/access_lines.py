"""Reads the lines of the reverse proxy's access log, which proxy/access_log.py writes.

The field `service` says whose request it was: a service's name, an application's prefix ("shop.") if the host is the
application's but no service has the path, or "-". The proxy chooses it. No text from a visitor can contain a space or a quote,
so none can imitate a field.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

NO_OWNER: Final = "-"
REQUEST_ID: Final = r"[0-9A-Za-z._:@+/=|-]{1,200}"  # the ids that the proxy accepts from a client; none needs escaping
DROPPED: Final = " lines of the access log were dropped"  # follows "# COUNT" in the line that reports a loss
_LINE: Final = re.compile(
    r'\S* - - \[[^\]\n]+\] "[^"\n]*" \d+ \d+ host=\S+ service=(\S+) replica=(\S+) rt=(\d+)\.(\d{3}) id=(\S+)', re.ASCII
)


class AccessLine(NamedTuple):
    """The fields of a line that lead to a replica's output. `replica` is an address, or "-" if none was tried."""

    service: str
    replica: str
    took_ms: int
    id: str


def parse_access_line(text: str) -> AccessLine | None:
    """Return the fields of a line without its newline, or None if the text is anything but one whole line."""
    found = _LINE.fullmatch(text)
    if found is None:
        return None
    service, replica, seconds, milliseconds, request_id = found.groups()
    return AccessLine(service, replica, int(seconds) * 1000 + int(milliseconds), request_id)
