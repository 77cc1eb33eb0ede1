"""How commands write bytes in their --json output."""

from __future__ import annotations

import base64


def bytes_fields(name: str, data: bytes | None) -> dict[str, str | None]:
    """Return `data` as text under `name`. Bytes that are not UTF-8 are also given exactly, under `NAME_base64`."""
    if data is None:
        return {name: None}
    text = data.decode("utf-8", "replace")
    if text.encode() == data:
        return {name: text}
    return {name: text, f"{name}_base64": base64.b64encode(data).decode()}
