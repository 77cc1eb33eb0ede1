"""What Kafka's messages hold: `messages/*.txt`, one paragraph for each request and each response.

    Fetch 1 response 4-18 flexible 12      name, API key, kind, versions; the first version with compact lengths and tags
      session_id int32 @7-                 a field, its type, the versions that have it (all, if not told)
      rack string?1 =null                  `?`: may be null (`?1`: from version 1); `=`: what it is where it is absent
      responses []                         an array of records, whose fields are indented; `[]int32`: of numbers
      diverging_epoch {} #0                one record; `#`: its tag, in the part of a record that older readers skip

Facts from the message definitions of Apache Kafka 4.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, Final, NamedTuple

NEVER_FLEXIBLE: Final = 1 << 15  # a first flexible version that never comes
UUID_BYTES: Final = 16
_EMPTY: Final = {"string": "", "bytes": b"", "records": b"", "uuid": bytes(UUID_BYTES), "bool": False, "float64": 0.0}
_DIRECTORY: Final = Path(__file__).with_name("messages")


class Field(NamedTuple):
    """`kind`: the name of a plain type; "{}" for a record, which has `fields`. `null_from`: the first version in which it may be
    null; None: never. `tag`: None for one that has its fixed place."""

    name: str
    kind: str
    is_array: bool
    versions: range
    null_from: int | None
    tag: int | None
    default: Any
    fields: tuple[Field, ...]


class Message(NamedTuple):
    """`key`: of its API; -1 for what is carried inside other messages."""

    name: str
    key: int
    kind: str
    versions: range
    flexible_from: int
    fields: tuple[Field, ...]


@cache
def messages() -> dict[tuple[str, str], Message]:
    """All of them, by name and kind ("request", "response", "data")."""
    found = {}
    for path in sorted(_DIRECTORY.glob("*.txt")):
        for paragraph in path.read_text("utf-8").strip().split("\n\n"):
            message = _message(paragraph.split("\n"))
            found[message.name, message.kind] = message
    return found


@cache
def requests() -> dict[int, Message]:
    """The requests, by API key."""
    return {message.key: message for message in messages().values() if message.kind == "request"}


def _message(lines: list[str]) -> Message:
    name, key, kind, versions, *flexible = lines[0].split()
    whole = _range(versions, range(0))
    parsed = [(len(line) - len(line.lstrip()), line.split()) for line in lines[1:]]
    fields = tuple(_fields(parsed, 2, whole))
    return Message(name, -1 if key == "-" else int(key), kind, whole, int(flexible[1]) if flexible else NEVER_FLEXIBLE, fields)


def _fields(lines: list[tuple[int, list[str]]], indent: int, whole: range) -> Iterator[Field]:
    """The fields that begin at this indent; `lines` loses them and what belongs to them."""
    while lines and lines[0][0] == indent:
        name, kind, *options = lines.pop(0)[1]
        versions, tag, default = whole, None, None
        for option in options:
            if option[0] == "@":
                versions = _range(option[1:], whole)
            elif option[0] == "#":
                tag = int(option[1:])
            else:
                default = option[1:]
        kind, _, null = kind.partition("?")
        null_from = int(null) if null else versions.start if _ else None
        is_array = kind.startswith("[]")
        kind = kind.removeprefix("[]") or "{}"
        inner = tuple(_fields(lines, indent + 2, versions)) if kind == "{}" else ()
        yield Field(name, kind, is_array, versions, null_from, tag, _default(kind, is_array, default), inner)


def _range(text: str, whole: range) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last) + 1 if last else whole.stop)


def _default(kind: str, is_array: bool, text: str | None) -> Any:
    if text == "null":
        return None
    if is_array or kind == "{}":
        return ()  # of a record: one with the defaults of its fields
    if text is None:
        return _EMPTY.get(kind, 0)
    return text == "true" if kind == "bool" else text if kind == "string" else int(text, 0)
