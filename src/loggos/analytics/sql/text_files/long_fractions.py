"""Checks that doubles keep the fractions in JSON Lines, such as 0.30000000000000004, as decoding/numbers.py requires."""

from __future__ import annotations

from itertools import compress
from operator import ne
from typing import Any

import msgspec

from loggos.analytics.sql.text_files.chunks import Irregular


def selection_of(members: dict[str, Any]) -> Any:
    """Return the type of a JSON object, or null, of which only these members are decoded. Raises Irregular.

    It is no TypedDict, because msgspec skips the keys of one that are not ASCII.
    """
    keys = {f"member_{number}": key for number, key in enumerate(members)}
    fields = [(name, members[key], None) for name, key in keys.items()]
    try:
        return msgspec.defstruct("Selection", fields, rename=keys, omit_defaults=True, gc=False) | None
    except ValueError:  # A key has a quotation mark or a backslash.
        raise Irregular from None


def are_doubles(lines: bytes, selection: Any) -> bool:
    """Return whether doubles keep the numbers that the type `selection` decodes as Raw. None selects nothing.

    Most programs write the shortest text of a double, so only the numbers that are printed differently need a closer look.
    """
    if selection is None:
        return True
    try:
        written = msgspec.json.encode(msgspec.json.Decoder(selection).decode_lines(lines))
        printed = msgspec.json.encode(msgspec.json.decode(written))
    except msgspec.DecodeError:
        return False
    if printed == written:
        return True
    from loggos.analytics.decoding.numbers import measure_one  # A query on other regular files starts sooner without it.

    parts = written.split(b",")
    differing = compress(parts, map(ne, parts, printed.split(b","), strict=True))
    others = {part.rpartition(b":")[2].strip(b"[]}") for part in differing}
    return not any(measure_one(text).exceeds_double for text in others)
