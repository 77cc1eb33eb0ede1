"""What a task gives, as the bytes of a file."""

from __future__ import annotations

import csv
import io
from collections.abc import Callable, Sequence
from typing import IO, Any, Final

import msgspec
from crc32c import crc32c

from loggos.jobs.records import JobError, Made


def _sorted_sets(value: object) -> object:
    """Their own order differs from process to process."""
    return sorted(value) if isinstance(value, set | frozenset) else value


def _field(value: object) -> str:
    if isinstance(value, bytes):
        return value.decode(errors="surrogateescape")
    if isinstance(value, tuple):
        return "\t".join(map(_field, value))
    if isinstance(value, list | dict | set | frozenset):
        return _JSON.encode(_sorted_sets(value)).decode()
    return "" if value is None else str(value)


def _plain(value: Any) -> object:
    if hasattr(value, "tolist"):  # numpy's
        return value.tolist()
    raise TypeError(f"a {type(value).__name__} cannot be written as JSON")


_JSON: Final = msgspec.json.Encoder(enc_hook=_plain, order="deterministic")
_PLAIN: Final = {str, int, float}


def plain_lines(keys: Sequence[Any], values: Sequence[Any]) -> bytes:
    """Of pairs of text and numbers, in one call; nothing if there are others."""
    fields = [None] * (2 * len(keys))
    fields[::2], fields[1::2] = keys, values
    return ("%s\t%s\n" * len(keys) % tuple(fields)).encode(errors="surrogateescape") if {*map(type, fields)} <= _PLAIN else b""


def _text(items: list[Any]) -> bytes:
    """A line for each; a tuple's fields with tabs between them."""
    if {*map(type, items)} == {tuple} and {*map(len, items)} == {2} and (text := plain_lines(*zip(*items, strict=True))):
        return text
    return "\n".join([*map(_field, items), ""]).encode(errors="surrogateescape")


def _csv(items: list[Any]) -> bytes:
    csv.writer(out := io.StringIO(), lineterminator="\r\n").writerows(
        [map(_field, item if isinstance(item, tuple | list) else (item,)) for item in items]
    )
    return out.getvalue().encode(errors="surrogateescape")


def _bytes(items: list[Any]) -> bytes:
    try:
        return b"".join(items)
    except TypeError:
        other = next(item for item in items if not isinstance(item, bytes | bytearray | memoryview))
        raise JobError(f'the output is "bytes", and {other!r:.80} was given: yield bytes, or take another output') from None


ENCODERS: Final[dict[str, Callable[[list[Any]], bytes]]] = {
    "text": _text,
    "jsonl": _JSON.encode_lines,
    "csv": _csv,
    "bytes": _bytes,
}


class Sink:
    """One file that a task writes."""

    def __init__(self, file: IO[bytes], stored_as: str, name: str) -> None:
        self._file, self._stored_as, self.name = file, stored_as, name
        self.size = self._crc = 0

    def write(self, data: bytes) -> None:
        self._file.write(data)
        self.size, self._crc = self.size + len(data), crc32c(data, self._crc)

    @property
    def made(self) -> Made:
        return Made(self._stored_as, self.name, self.size, self._crc)
