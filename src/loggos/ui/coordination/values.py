"""Shows a znode's value as JSON, text or a hex dump."""

from __future__ import annotations

from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from loggos.ui.formatting import hex_dump, printable

SHOWN_CHARS_MAX: Final = 64_000  # they are sent at every refresh
EDITED_BYTES_MAX: Final = 8_000  # the dialog's URL holds the value, with up to three characters for each byte
_HEX_BYTES_MAX: Final = 8_192  # 512 lines


class ShownValue(NamedTuple):
    """A value in one of the `formats` that suit it. `editable` is its text, if a form would return that unchanged."""

    text: str
    format: str
    formats: list[str]
    is_cut: bool
    editable: str | None


def show_value(data: bytes, wanted: str) -> ShownValue:
    """Return a value in the format `wanted`, or else in the most readable one."""
    text = data.decode(errors="backslashreplace")
    is_text = text.encode() == data and printable(text) == text.replace("\r\n", "\n")
    texts = {"Text": text, "Hex": hex_dump(data[:_HEX_BYTES_MAX])}
    best = "Text" if is_text else "Hex"
    if len(text) <= SHOWN_CHARS_MAX and text.lstrip().startswith(("{", "[")):
        with suppress(msgspec.DecodeError, RecursionError):
            texts["JSON"] = msgspec.json.format(text)  # unlike decoding, this keeps every digit and repeated key
            best = "JSON"
    chosen = wanted if wanted in texts else best
    is_cut = len(data) > _HEX_BYTES_MAX if chosen == "Hex" else len(texts[chosen]) > SHOWN_CHARS_MAX
    editable = text if is_text and "\r" not in text and len(data) <= EDITED_BYTES_MAX else None
    return ShownValue(texts[chosen][:SHOWN_CHARS_MAX], chosen, list(texts), is_cut, editable)
