"""Parses the schemas of Kafka's messages from `messages/*.txt`, which have one paragraph for each request and response.

    Fetch 1 response 4-18 flexible 12      name, API key, kind, versions, first flexible version
      session_id int32 @7-                 a field: name, type, and the versions that have it (all by default)
      rack string?1 =null                  `?`: nullable (`?1`: from version 1); `=`: the default value
      responses []                         an array of records, whose fields are indented; `[]int32`: of numbers
      diverging_epoch {} #0                one record; `#`: the tag of a tagged field

The facts are taken from the message definitions of Apache Kafka 4, which still describe the versions that it has removed.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, Final, NamedTuple

NEVER_FLEXIBLE: Final = 1 << 15  # the first flexible version of a message that has none
UUID_BYTES: Final = 16
_EMPTY: Final = {"string": "", "bytes": b"", "records": b"", "uuid": bytes(UUID_BYTES), "bool": False, "float64": 0.0}
_DIRECTORY: Final = Path(__file__).with_name("messages")


class Field(NamedTuple):
    """The schema of one field of a Kafka message.

    `kind` is the name of a primitive type, or "{}" for a record with `fields`. `null_from` is the first version in which the
    field is nullable, or None. `tag` is None unless it is a tagged field.
    """

    name: str
    kind: str
    is_array: bool
    versions: range
    null_from: int | None
    tag: int | None
    default: Any
    fields: tuple[Field, ...]


class Message(NamedTuple):
    """The schema of one Kafka message. `key` is the API key, or -1 for data that is embedded in other messages."""

    name: str
    key: int
    kind: str
    versions: range
    flexible_from: int
    fields: tuple[Field, ...]


@cache
def messages() -> dict[tuple[str, str], Message]:
    """Return all message schemas, by name and kind ("request", "response" or "data")."""
    found = {}
    for path in sorted(_DIRECTORY.glob("*.txt")):
        for paragraph in path.read_text("utf-8").strip().split("\n\n"):
            message = _message(paragraph.split("\n"))
            found[message.name, message.kind] = message
    return found


@cache
def requests() -> dict[int, Message]:
    """Return the request schemas, by API key."""
    return {message.key: message for message in messages().values() if message.kind == "request"}


def _message(lines: list[str]) -> Message:
    name, key, kind, versions, *flexible = lines[0].split()
    whole = _range(versions, range(0))
    parsed = [(len(line) - len(line.lstrip()), line.split()) for line in lines[1:]]
    fields = tuple(_fields(parsed, 2, whole))
    return Message(name, -1 if key == "-" else int(key), kind, whole, int(flexible[1]) if flexible else NEVER_FLEXIBLE, fields)


def _fields(lines: list[tuple[int, list[str]]], indent: int, whole: range) -> Iterator[Field]:
    """Parse the schema lines at this indentation into fields, and remove those lines from `lines`.

    `whole` is the version range of the enclosing message or record, which is the default for its fields.
    """
    while lines and lines[0][0] == indent:
        name, kind, *options = lines.pop(0)[1]
        versions = whole
        tag = None
        default = None
        for option in options:
            if option[0] == "@":
                versions = _range(option[1:], whole)
            elif option[0] == "#":
                tag = int(option[1:])
            else:
                default = option[1:]
        kind, question_mark, first_nullable = kind.partition("?")
        null_from = int(first_nullable or versions.start) if question_mark else None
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
        return ()  # for a record, this stands for the defaults of its fields
    if text is None:
        return _EMPTY.get(kind, 0)
    if kind == "bool":
        return text == "true"
    return text if kind == "string" else int(text, 0)
