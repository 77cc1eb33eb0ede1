"""Writes dicts, lists, strings, integers and booleans as block-style YAML. No string can be read as anything else."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

_PLAIN: Final = re.compile(r"[A-Za-z/][A-Za-z0-9._/-]*")
_KEYWORDS: Final = frozenset(("y", "n", "yes", "no", "on", "off", "true", "false", "null"))  # of YAML 1.1, which kubectl reads
_ESCAPES: Final = {'"': '\\"', "\\": "\\\\", "\n": "\\n", "\t": "\\t"}


def to_yaml(document: dict[str, object]) -> str:
    """Return one YAML document. Keys whose value is None or an empty list are left out."""
    return "".join(f"{line}\n" for line in _lines(document))


def _lines(value: object) -> Iterator[str]:
    if isinstance(value, dict):
        for key, inner in value.items():
            if isinstance(inner, dict | list):
                if lines := [f"  {line}" for line in _lines(inner)]:
                    yield from (f"{_scalar(key)}:", *lines)
            elif inner is not None:
                yield f"{_scalar(key)}: {_scalar(inner)}"
    elif isinstance(value, list):
        for item in value:
            first, *rest = _lines(item)
            yield f"- {first}"
            yield from (f"  {line}" for line in rest)
    else:
        yield _scalar(value)


def _scalar(value: object) -> str:
    if isinstance(value, int):
        return str(value).lower()
    assert isinstance(value, str), value
    if _PLAIN.fullmatch(value) and value.lower() not in _KEYWORDS:
        return value
    escaped = (_ESCAPES.get(letter) or (letter if letter.isprintable() else f"\\U{ord(letter):08x}") for letter in value)
    return f'"{"".join(escaped)}"'
