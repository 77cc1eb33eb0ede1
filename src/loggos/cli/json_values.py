"""How commands write bytes and non-finite numbers in their --json output."""

from __future__ import annotations

import base64
import json


def bytes_fields(name: str, data: bytes | None) -> dict[str, str | None]:
    """Return `data` as text under `name`. Bytes that are not UTF-8 are also given exactly, under `NAME_base64`."""
    if data is None:
        return {name: None}
    text = data.decode("utf-8", "replace")
    if text.encode() == data:
        return {name: text}
    return {name: text, f"{name}_base64": base64.b64encode(data).decode()}


def dumps_finite(value: object) -> str:
    """Return a value as JSON, with null for each NaN or infinity. Python's own spellings of those are not JSON."""
    return json.dumps(json.loads(json.dumps(value), parse_constant=lambda _: None))
