"""Rewrites the entity tags (ETags) of the responses that the reverse proxy compresses, and restores them in later requests.

`lines` are always a message's header lines, which are changed in place. A *coding* is gzip or zstd.

The compressed bytes depend on how the body arrived, so their tag must be weak (RFC 9110, section 8.8.1). But a weak tag never
satisfies If-Match. So the strong tag "7" becomes W/"7.loggos-gzip", which the proxy turns back in a request's conditions.
If-Range is left as it is: it then fails, and a client never joins plain bytes to compressed ones.
"""

from __future__ import annotations

import re
from typing import Final

MARK: Final = b".loggos-"
# A tag that `mark_tag` has made. The groups are the original tag without its closing quote, and the coding.
_CODED: Final = re.compile(rb'(?:W/)?("[^" ]*)\.loggos-(gzip|zstd)"')
_STRONG: Final = re.compile(rb'etag: ("[^" ]*")\s*', re.IGNORECASE)


def restore_tags(lines: list[bytes]) -> dict[bytes, bytes]:
    """Restore the backend's own tags in a request's If-Match and If-None-Match fields.

    Return a dictionary that maps each restored tag to the coding of the copy that the client has cached.
    """
    codings = {}
    for number, line in enumerate(lines):
        if line.lower().startswith((b"if-match:", b"if-none-match:")):
            codings.update({start + b'"': coding for start, coding in _CODED.findall(line)})
            lines[number] = _CODED.sub(rb'\1"', line)
    return codings


def strong_tag(lines: list[bytes]) -> bytes:
    """Return a response's tag if it is strong, or else b""."""
    return next((found[1] for found in map(_STRONG.fullmatch, lines) if found), b"")


def mark_tag(lines: list[bytes], coding: bytes) -> None:
    """Replace a response's strong tag with that of its compressed form."""
    for number, line in enumerate(lines):
        if found := _STRONG.fullmatch(line):
            unclosed_tag = found[1].removesuffix(b'"')
            lines[number] = b'ETag: W/%b%b%b"\r\n' % (unclosed_tag, MARK, coding)
