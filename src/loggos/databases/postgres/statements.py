"""The slowest statements of a database, from pg_stat_statements, and the removal of a statement's constants."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from loggos.fleet.managed.postgres.names import DATABASE, SUPERUSER
from loggos.fleet.managed.views import Statement

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from loggos.databases.postgres.server import Server

LIBRARY: Final = "pg_stat_statements"
SHOWN: Final = 10
CHARS_MAX: Final = 1_000
TIMEOUT_S: Final = 5
_FOLDERS: Final = ("lib", "lib/postgresql", "lib64/pgsql")  # beside the programs' folder
_OF_PROBE: Final = "pg_catalog.lo_create|source FROM pg_catalog.pg_settings"  # matches the health check's statements
OF_APPLICATION: Final = f"""FROM public.{LIBRARY} JOIN pg_database ON oid = dbid
  WHERE datname = '{DATABASE}' AND userid <> '{SUPERUSER}'::regrole AND query !~ '{_OF_PROBE}'"""
_SLOWEST: Final = f"""
SELECT coalesce(jsonb_agg(slowest), '[]') FROM (
  SELECT left(query, {CHARS_MAX}) AS text, calls, total_exec_time / 1000 AS total_s, mean_exec_time / 1000 AS mean_s,
         max_exec_time / 1000 AS max_s
  {OF_APPLICATION}
  ORDER BY mean_exec_time DESC LIMIT {SHOWN}) slowest
"""
# The alternatives: a quoted name or a parameter, which is kept; a comment; a string or a number; any other word.
_TOKEN: Final = re.compile(
    r"""(?P<kept>"[^"]*"|\$\d+)
    | (?P<comment>--[^\n]*|/\*(?:(?!/\*).)*?\*/|/\*.*)
    | [eE]'(?:\\.?|''|[^'\\])*'? | '(?:''|[^'])*'? | (?P<tag>\$\w*\$).*?(?:(?P=tag)|\Z) | \d[\w.]*
    | (?P<word>\w[\w$]*)""",
    re.VERBOSE | re.DOTALL,
)


def with_library(settings: Mapping[str, str], programs: Path) -> dict[str, str]:
    """Return PostgreSQL's settings, so that they preload the library if it is installed."""
    libraries = settings.get("shared_preload_libraries", "")
    is_installed = any(any((programs.parent / folder).glob(f"{LIBRARY}.*")) for folder in _FOLDERS)
    if not is_installed or LIBRARY in libraries or "dynamic_library_path" in settings:
        return dict(settings)
    # A utility statement is stored with its constants, which may be passwords.
    return {f"{LIBRARY}.track_utility": "off", **settings, "shared_preload_libraries": f"{libraries},{LIBRARY}".lstrip(", ")}


def slowest_statements(server: Server) -> list[Statement]:
    """Return the statements with the highest mean time. This blocks, and raises DatabaseError."""
    rows = msgspec.json.decode(server.sql(_SLOWEST, TIMEOUT_S, "postgres"), type=list[Statement])
    return [replace(row, text=normalised(row.text)) for row in rows]


def normalised(text: str) -> str:
    """Return a statement in one line, without comments and constants, some of which pg_stat_statements keeps."""
    return " ".join(_TOKEN.sub(_replacement, text).split())


def _replacement(token: re.Match[str]) -> str:
    if kept := token["kept"] or token["word"]:
        return kept
    return " " if token["comment"] else "?"
