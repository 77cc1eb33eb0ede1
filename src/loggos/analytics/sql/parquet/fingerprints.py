"""Finds the Parquet files that have the same schema by comparing bytes, so that DuckDB parses the footer of only one of them.

This speeds up SQL queries over many files. A file's *fingerprint* has the parts of its footer that determine its columns: the
schema's bytes, the units of durations in the Arrow metadata, and the metadata of geometries.

A footer is a struct in Thrift's compact protocol. It starts with the schema, and has pairs of keys and values near its end.
Nothing here needs to understand a schema: files whose bytes differ, or cannot be read, are each left to DuckDB.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import IO, Final, NamedTuple

import duckdb

from loggos.analytics.sql.file_access.listing import Listing
from loggos.analytics.sql.parquet.footers import units_in

_MAGIC: Final = b"PAR1"
_TRAILER_BYTES: Final = 8  # the footer's length, and the magic
_LOCAL_TAIL_BYTES: Final = 8 << 10  # This much of a file's end is read at once, in the hope that it holds the whole footer.
_REMOTE_TAIL_BYTES: Final = 64 << 10  # larger for a remote file, where a second read costs another request
_REMOTE_READS: Final = 8  # the remote files that are read in parallel
_SCHEMA_FIELD: Final = 2  # the id of the field with the schema in FileMetaData, the footer's struct
_STOP, _TRUE, _FALSE, _BYTE, _I16, _I32, _I64, _DOUBLE, _BINARY, _LIST, _SET, _MAP, _STRUCT = range(13)  # Thrift's types
# The sizes of the values that have a fixed size. A boolean is stored in its field's header.
_FIXED_BYTES: Final = {_TRUE: 0, _FALSE: 0, _BYTE: 1, _DOUBLE: 8}
_LONG_LIST: Final = 15  # In a list's header, this length means that the real length follows as a varint.
_NEXT_BINARY: Final = 0x10 | _BINARY  # the header of a binary field whose id is the previous field's plus 1


def representatives(listing: Listing, paths: Sequence[str], cancelled: threading.Event) -> dict[str, str]:
    """Map each path to the first of `paths` that certainly has the same schema, which may be the path itself."""
    reader = _Fingerprints(listing, cancelled)
    if any("://" in path for path in paths):
        with ThreadPoolExecutor(_REMOTE_READS) as pool:
            fingerprints = list(pool.map(reader.of, paths))
    else:
        fingerprints = list(map(reader.of, paths))
    # Arrow schemas also differ in what does not matter, such as pandas' index. Arrow, which is slow to import, then parses them.
    encoded = {each.arrow_schema for each in fingerprints}
    units = {each: tuple(units_in(each).items()) if len(encoded) > 1 else () for each in encoded}
    first_paths: dict[object, str] = {}
    pairs = zip(paths, fingerprints, strict=True)
    return {path: first_paths.setdefault((each.columns, units[each.arrow_schema]), path) for path, each in pairs}


class _Fingerprint(NamedTuple):
    columns: object
    arrow_schema: bytes = b""


class _Fingerprints:
    """Computes the fingerprints of files. The fingerprint of a file that cannot be compared is its own path."""

    def __init__(self, listing: Listing, cancelled: threading.Event) -> None:
        self._listing = listing
        self._cancelled = cancelled
        self._last_schema = b""

    def of(self, path: str) -> _Fingerprint:
        """Return a value that is equal only for files with equal schemas."""
        if self._cancelled.is_set():
            raise duckdb.InterruptException
        if not self._listing.is_listed_file(path):
            return _Fingerprint(path)
        try:
            with self._listing.open(path) as file:
                footer = _read_footer(file, _REMOTE_TAIL_BYTES if "://" in path else _LOCAL_TAIL_BYTES)
            # DuckDB takes the types of geometries from the key "geo".
            return _Fingerprint((self._schema(footer), _value_of(footer, b"geo")), _value_of(footer, b"ARROW:schema"))
        except (OSError, ValueError, IndexError, RecursionError):  # DuckDB reports what is wrong with the file.
            return _Fingerprint(path)

    def _schema(self, footer: bytes) -> bytes:
        """Return the footer up to the end of its schema."""
        schema = self._last_schema
        if not schema or not footer.startswith(schema):
            reader = _Thrift(footer)
            reader.skip_struct(last_field=_SCHEMA_FIELD)
            # The result is kept, because the next file usually starts with the same bytes, and then needs no parsing.
            schema = self._last_schema = footer[: reader.position]
        return schema


def _read_footer(file: IO[bytes], tail_bytes: int) -> bytes:
    """Return a file's footer without its trailer. Raises ValueError if the file does not end as unencrypted Parquet does."""
    size = file.seek(0, os.SEEK_END)
    file.seek(max(size - tail_bytes, 0))
    tail = file.read(min(size, tail_bytes))
    length = int.from_bytes(tail[-_TRAILER_BYTES : -len(_MAGIC)], "little") + _TRAILER_BYTES
    if not tail.endswith(_MAGIC) or length > size:
        raise ValueError("no plain footer")
    if length > len(tail):
        file.seek(size - length)
        tail = file.read(length)
    return tail[-length:-_TRAILER_BYTES]


def _value_of(footer: bytes, key: bytes) -> bytes:
    """Return the value of a key in the footer's metadata, or b"" if the key is absent.

    The key is found by searching for its bytes. Raises ValueError if they occur twice, since one match is then not the key.
    """
    # A pair is encoded as the key's length, the key, the header of the value's field, the value's length, and the value.
    marker = bytes([len(key), *key, _NEXT_BINARY])
    start = footer.find(marker)
    if start < 0:
        return b""
    if footer.find(marker, start + 1) >= 0:
        raise ValueError("ambiguous key")
    reader = _Thrift(footer, start + len(marker))
    length = reader.varint()
    return footer[reader.position : reader.position + length]


class _Thrift:
    """Skips values of the compact protocol. Raises ValueError or IndexError if they are malformed."""

    def __init__(self, data: bytes, position: int = 0) -> None:
        self._data = data
        self.position = position

    def _byte(self) -> int:
        self.position += 1
        return self._data[self.position - 1]

    def varint(self) -> int:
        """Read an unsigned integer. Each byte holds 7 bits of it, and has its high bit set if another byte follows."""
        value = 0
        for shift in range(0, 64, 7):
            byte = self._byte()
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
        raise ValueError("overlong integer")

    def skip_struct(self, last_field: int | None = None) -> None:
        """Skip the fields of a struct up to its end, or up to and including the field with the id `last_field`."""
        field = 0
        while field != last_field:
            # A field's header has 4 bits for the difference from the previous id, and 4 for the type.
            delta, kind = divmod(self._byte(), 16)
            if kind == _STOP:
                return
            if delta:
                field += delta
            else:
                field = self.varint() >> 1  # The id follows in full, in zigzag encoding.
            self._skip(kind)

    def _skip(self, kind: int) -> None:
        if kind in _FIXED_BYTES:
            self.position += _FIXED_BYTES[kind]
        elif kind in (_I16, _I32, _I64):
            self.varint()
        elif kind == _BINARY:
            length = self.varint()
            self.position += length
        elif kind == _STRUCT:
            self.skip_struct()
        elif kind == _LIST:
            length, item_kind = divmod(self._byte(), 16)
            if item_kind != _STRUCT:
                raise ValueError("a schema has only lists of structs")
            for _ in range(self.varint() if length == _LONG_LIST else length):
                self.skip_struct()
        else:
            raise ValueError("a schema has no such type")
