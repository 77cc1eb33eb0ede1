"""Reads a PostgreSQL database's slowest statements from pg_stat_statements, for showing them to the user.

A statement's constants and comments may contain secrets, so `normalised` removes them. `with_library` makes the server load
pg_stat_statements.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from loggos.fleet.managed.postgres.names import DATABASE, OWNER, SUPERUSER
from loggos.fleet.managed.views import Statement

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from loggos.databases.postgres.instance.server import Server

LIBRARY: Final = "pg_stat_statements"
SHOWN: Final = 10  # At most this many statements are returned.
CHARS_MAX: Final = 1_000  # A statement's text is cut to this length.
TIMEOUT_S: Final = 5
_FOLDERS: Final = ("lib", "lib/postgresql", "lib64/pgsql")  # Installations keep their libraries in one of these siblings of bin/.
_OF_PROBE: Final = "pg_catalog.lo_create|source FROM pg_catalog.pg_settings|loggos_pool"  # matches Loggos's own statements
# These clauses select the application's statements, without the superuser's and the health check's.
OF_APPLICATION: Final = f"""FROM public.{LIBRARY} JOIN pg_database ON oid = dbid
  WHERE datname = '{DATABASE}' AND userid <> '{SUPERUSER}'::regrole AND query !~ '{_OF_PROBE}'"""
TRACK: Final = f"{LIBRARY}.track"  # A session in which this is "none" records no statements.
# A psql script that prints "t" if the user may change TRACK. Before version 15, only a superuser may.
MAY_STOP_TRACKING: Final = f"""
SELECT current_setting('server_version_num')::int >= 150000 AS has_grants \\gset
\\if :has_grants
  SELECT has_parameter_privilege(session_user, '{TRACK}', 'SET');
\\else
  SELECT current_setting('is_superuser')::bool;
\\endif
"""
# A psql script that lets the application's role change TRACK, since `loggos db dump` signs in as the application.
ALLOW_STOP_TRACKING: Final = f"""
SELECT current_setting('server_version_num')::int >= 150000 AS has_grants \\gset
\\if :has_grants
  SELECT 'GRANT SET ON PARAMETER {TRACK} TO {OWNER}' WHERE NOT has_parameter_privilege('{OWNER}', '{TRACK}', 'SET') \\gexec
\\endif
"""
_SLOWEST: Final = f"""
SELECT coalesce(jsonb_agg(slowest), '[]') FROM (
  SELECT left(query, {CHARS_MAX}) AS text, calls, total_exec_time / 1000 AS total_s, mean_exec_time / 1000 AS mean_s,
         max_exec_time / 1000 AS max_s
  {OF_APPLICATION}
  ORDER BY mean_exec_time DESC LIMIT {SHOWN}) slowest
"""
# The first line matches a quoted name or a parameter such as $1, which are kept. The second matches a comment, and takes all the
# rest if a block comment is nested or unclosed. The third matches a constant: an escape string, a plain string, a dollar-quoted
# string, or a number. A string may lack its end, since the text may be cut. The last line matches any other word, so that digits
# within a name are not taken for a number.
_TOKEN: Final = re.compile(
    r"""(?P<kept>"[^"]*"|\$\d+)
    | (?P<comment>--[^\n]*|/\*(?:(?!/\*).)*?\*/|/\*.*)
    | [eE]'(?:\\.?|''|[^'\\])*'? | '(?:''|[^'])*'? | (?P<tag>\$\w*\$).*?(?:(?P=tag)|\Z) | \d[\w.]*
    | (?P<word>\w[\w$]*)""",
    re.VERBOSE | re.DOTALL,
)


def with_library(settings: Mapping[str, str], programs: Path) -> dict[str, str]:
    """Return `settings` with pg_stat_statements added to the preloaded libraries. `programs` is PostgreSQL's folder bin/.

    Nothing is added if the library is not installed or already listed, or if the user has changed where libraries are found.
    """
    libraries = settings.get("shared_preload_libraries", "")
    is_installed = any(any((programs.parent / folder).glob(f"{LIBRARY}.*")) for folder in _FOLDERS)
    if not is_installed or LIBRARY in libraries or "dynamic_library_path" in settings:
        return dict(settings)
    # Utility statements such as ALTER ROLE are not tracked by default: they are stored with constants, which may be passwords.
    return {f"{LIBRARY}.track_utility": "off", **settings, "shared_preload_libraries": f"{libraries},{LIBRARY}".lstrip(", ")}


def slowest_statements(server: Server) -> list[Statement]:
    """Return the statements with the highest mean time. This blocks, and raises DatabaseError."""
    rows = msgspec.json.decode(server.sql(_SLOWEST, TIMEOUT_S, "postgres"), type=list[Statement])
    return [replace(row, text=normalised(row.text)) for row in rows]


def normalised(text: str) -> str:
    """Return a statement in one line, without comments, and with "?" for each constant.

    pg_stat_statements keeps some of those.
    """
    return " ".join(_TOKEN.sub(_replacement, text).split())


def _replacement(token: re.Match[str]) -> str:
    if kept := token["kept"] or token["word"]:
        return kept
    return " " if token["comment"] else "?"
