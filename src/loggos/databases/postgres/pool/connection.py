"""Sends queries to a node's PgBouncer, with as little of PostgreSQL's "Frontend/Backend Protocol" as that takes."""

from __future__ import annotations

import asyncio
import hashlib
import struct
from typing import Final

from loggos.databases.postgres.health.backends import PROBE
from loggos.fleet.runner.pool_settings import PoolSettings
from loggos.fleet.runner.settings import LOOPBACK

CONSOLE: Final = "pgbouncer"  # the database in which PgBouncer takes its own commands
_PROTOCOL_3: Final = struct.pack("!HH", 3, 0)
_MD5_REQUEST: Final = struct.pack("!I", 5)
_HEAD: Final = struct.Struct("!cI")  # a message's type, and its length without the type
_LENGTH: Final = struct.Struct("!i")
_AFTER_COLUMN_NAME: Final = 18  # the bytes that describe a column's type and origin

Rows = list[dict[str, str]]


async def query(pool: PoolSettings, user: str, database: str, *statements: str) -> list[Rows]:
    """Return the rows of each statement. Raises OSError or EOFError."""
    password = pool["passwords"][user]
    reader, writer = await asyncio.open_connection(LOOPBACK, pool["port"])
    try:
        writer.write(_message(b"", _PROTOCOL_3 + f"user\0{user}\0database\0{database}\0application_name\0{PROBE}\0\0".encode()))
        _, request = await _receive(reader)
        if not request.startswith(_MD5_REQUEST):
            raise ConnectionError("PgBouncer has asked for an unknown kind of password")
        answer = _md5(_md5(f"{password}{user}".encode()) + request.removeprefix(_MD5_REQUEST))
        writer.write(_message(b"p", b"md5" + answer + b"\0"))
        await _rows(reader)
        results = []
        for statement in statements:
            writer.write(_message(b"Q", f"{statement}\0".encode()))
            results.append(await _rows(reader))
        writer.write(_message(b"X", b""))
        return results
    finally:
        writer.close()


def _md5(data: bytes) -> bytes:
    return hashlib.md5(data).hexdigest().encode()


def _message(kind: bytes, body: bytes) -> bytes:
    return kind + _LENGTH.pack(_LENGTH.size + len(body)) + body


async def _receive(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    kind, length = _HEAD.unpack(await reader.readexactly(_HEAD.size))
    body = await reader.readexactly(length - _LENGTH.size)
    if kind == b"E":
        raise ConnectionError(f"PgBouncer has refused: {body.replace(b'\0', b' ').decode(errors='replace')}")
    return kind, body


async def _rows(reader: asyncio.StreamReader) -> Rows:
    """Return the rows that arrive until the server is ready for a query."""
    names: list[str] = []
    rows: Rows = []
    while True:
        kind, body = await _receive(reader)
        if kind == b"Z":
            return rows
        if kind == b"T":
            names = _column_names(body[2:])
        elif kind == b"D":
            rows.append(dict(zip(names, _values(body[2:]), strict=True)))


def _column_names(body: bytes) -> list[str]:
    names = []
    while body:
        name, _, rest = body.partition(b"\0")
        names.append(name.decode())
        body = rest[_AFTER_COLUMN_NAME:]
    return names


def _values(body: bytes) -> list[str]:
    values = []
    while body:
        end = _LENGTH.size + max(_LENGTH.unpack_from(body)[0], 0)  # NULL has the length -1
        values.append(body[_LENGTH.size : end].decode(errors="replace"))
        body = body[end:]
    return values
