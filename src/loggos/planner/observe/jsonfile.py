"""A JSON document as people save it: in any encoding, and maybe in the fence or below the comment of the text it was in."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from loggos.base.errors import InputError
from loggos.base.limits import OBSERVE_DOCUMENT_BYTES_MAX
from loggos.lib.tabular.text import decode_text, read_bytes
from loggos.planner.observe.prometheus_text import parse_sample

T = TypeVar("T")
_LIKE: Final = re.compile(r"[{\[]\s*(?:[\[\]{}\"\d]|$)")
_BEGIN: Final = re.compile(r"^[ \t]*[\[{]", re.MULTILINE)
_AROUND: Final = ("```", "#", "//")  # begin lines that are no part of a document


def is_json(begin: Sequence[str]) -> bool:
    """Does a file with these first lines hold a document? Prometheus text can begin with a brace, too."""
    first = next((line.strip() for line in begin if line.strip() and not line.startswith(_AROUND)), "")
    return _LIKE.match(first) is not None and parse_sample(first) is None


def read_json_document(path: Path) -> bytes:
    """From its first brace to its last, in UTF-8. InputError: no file, or no text."""
    text = decode_text(read_bytes(path, OBSERVE_DOCUMENT_BYTES_MAX), str(path))
    begin = _BEGIN.search(text)
    end = max(text.rfind("}"), text.rfind("]"))
    return text[begin.start() if begin else 0 : end + 1 or None].encode()


def decode_json(raw: bytes, shape: type[T], source: str, what: str) -> T:
    """Numbers may stand in quotes. InputError: it is no such thing; `what`: it should be."""
    try:
        return msgspec.json.decode(raw, type=shape, strict=False)
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError) as error:
        start = raw[:60].decode("utf-8", errors="replace").strip()
        if "trailing characters" in str(error):
            raise InputError(
                f"{source} is no {what}, but holds several JSON documents, and begins {start!r}: write them as a table, "
                "such as with jq -r '[.time, .value] | @csv'"
            ) from error
        raise InputError(f"{source} is no {what}: {error}; it begins {start!r}") from error
