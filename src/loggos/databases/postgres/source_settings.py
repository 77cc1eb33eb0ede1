"""Gives an imported database the settings and the search path of its source, and describes what may still differ.

Everything here runs within the import's transaction, after the dump's last statement.

`loggos db import` loads a dump from another database, the *source*. `Source` has what the dump says about that database, and
`psql` is the open transaction. OWNER is the application's role here, which replaces the source's owner. The sentences that these
functions produce go into the import's report for the user.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from loggos.databases.postgres.dump_text import encoded, name_of
from loggos.fleet.managed.postgres.names import DATABASE, OWNER

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from loggos.databases.postgres.dump_source import Source
    from loggos.databases.postgres.psql_pipe import PsqlPipe

_USER: Final = "$user"  # in a search path, the schema with the name of the session's role
# These settings are never copied. The first is excluded because a source is often made read-only for its move. The others name
# roles, tablespaces or libraries of the source's server, or could let acknowledged commits be lost.
_NOT_TAKEN: Final = re.compile(
    r"default_transaction_read_only|role|session_authorization|synchronous_commit|\w+_tablespaces?|\w+_preload_libraries"
)
# These collations sort by code point, as every database here does.
_BY_CODE_POINT: Final = re.compile(r"(?i)C|POSIX|C\.UTF-?8|PG_UNICODE_FAST")
_SCHEMAS_SHOWN: Final = 10  # A sentence names at most this many schemas, since a database may have one for each tenant.
# The report shows the local values of these settings, unless they were copied from the source.
_SHOWN_SETTINGS: Final = ("TimeZone", "DateStyle", "default_text_search_config")
# This is the value of the setting $1 as ALTER DATABASE has set it, or else the server's. An entry has the form "name=value", so
# the value begins at the name's length + 2.
_VALUE: Final = f"""coalesce(
    (SELECT substr(entry, length($1) + 2) FROM pg_db_role_setting JOIN pg_database ON oid = setdatabase, unnest(setconfig) entry
     WHERE datname = '{DATABASE}' AND setrole = 0 AND starts_with(entry, $1 || '=')),
    (SELECT reset_val FROM pg_settings WHERE name = $1))"""
# The names of the settings that the application's role has in the database.
_OF_OWNER: Final = f"""ARRAY(
    SELECT lower(split_part(unnest(setconfig), '=', 1)) FROM pg_db_role_setting LEFT JOIN pg_database ON oid = setdatabase
    WHERE setrole = '{OWNER}'::regrole AND coalesce(datname, '{DATABASE}') = '{DATABASE}')"""
# This lists the schemas of the extensions in $1 that belong on the search path. An extension whose control file fixes its schema,
# such as pg_cron, is left out, because it is meant to be used with qualified names.
_EXTENSION_SCHEMAS: Final = """ARRAY(
    SELECT DISTINCT nspname FROM pg_extension JOIN pg_namespace n ON n.oid = extnamespace
    JOIN pg_available_extension_versions ON name = extname AND version = extversion
    WHERE schema IS NULL AND nspname <> 'pg_catalog' AND extname = ANY(string_to_array($1, ',')) ORDER BY 1)"""


@dataclass
class Adopted:
    """What `adopt` has done, for the import's report."""

    settings: list[str] = field(default_factory=list)  # the names of those that were taken from the source
    search_path: str = ""
    changes: list[str] = field(default_factory=list)  # a sentence for each change of the search path
    differences: list[str] = field(default_factory=list)  # a sentence for each thing that may differ from the source


def adopt(psql: PsqlPipe, source: Source, extensions: Sequence[str]) -> Adopted:
    """Change the database's settings to those of the source. `extensions` are those that the dump has created."""
    adopted = Adopted()
    adopted.differences += _text_differences(psql, source.database.options)
    _take_settings(psql, source, adopted)
    _set_search_path(psql, source, extensions, adopted)
    if overridden := sorted(set(psql.ask(_OF_OWNER)) & {*adopted.settings, "search_path"}):
        remedy = f"Remove each with ALTER ROLE {OWNER} RESET."
        adopted.differences.append(
            f"The role {OWNER} has settings that override the database's: {', '.join(overridden)}. {remedy}"
        )
    adopted.differences.append(_unrecorded_settings(psql, source, adopted))
    # server_version_num is the major version times 10,000, plus the minor version.
    version = int(psql.ask("current_setting('server_version_num')")) // 10_000
    if source.version not in (0, version):
        adopted.differences.append(f"The source ran PostgreSQL {source.version}, and this database runs {version}.")
    return adopted


def _take_settings(psql: PsqlPipe, source: Source, adopted: Adopted) -> None:
    """Set the source's settings on the database, apart from those that are unsafe or that no ordinary role may set.

    The former owner's settings become the database's too, so that queries give the same results for every role here.
    """
    of_roles = source.role_settings()
    of_owner = of_roles.pop(source.owner or OWNER, {})
    left_out = []
    for name, value in (source.database.settings | of_owner).items():
        context = psql.ask("SELECT context FROM pg_settings WHERE lower(name) = $1", name)
        # Any role may change a setting whose context is "user". A custom setting is not in pg_settings, and has no context.
        if _NOT_TAKEN.fullmatch(name) or context not in ("user", None):
            left_out.append(name)
        elif error := psql.attempt(f'ALTER DATABASE {DATABASE} SET "{name}" TO {value}', "OTHERS"):
            left_out.append(f"{name} ({error})")
        else:
            adopted.settings.append(name)
    if left_out:
        adopted.differences.append(f"These settings of the source were left out: {', '.join(left_out)}.")
    if of_roles:
        listed = "; ".join(f"{role} has {', '.join(settings)}" for role, settings in of_roles.items())
        adopted.differences.append(f"The settings of other roles than the source's owner were left out: {listed}.")


def _schemas_of(search_path: str) -> list[str]:
    """Return the names of the schemas in a search path."""
    items = re.findall(r'"(?:[^"]|"")*"|[^,\s]+', search_path)
    return [name_of(encoded(item)) if item.startswith('"') else item.lower() for item in items]


def _set_search_path(psql: PsqlPipe, source: Source, extensions: Sequence[str], adopted: Adopted) -> None:
    """Adapt "$user" in the search path, and add the extensions' schemas unless the source has set a path without them."""
    before = _schemas_of(psql.ask(_VALUE, "search_path"))
    path = _with_users_schema(before, source, adopted)
    absent = [schema for schema in psql.ask(_EXTENSION_SCHEMAS, ",".join(extensions)) if schema not in path]
    if absent and "search_path" in adopted.settings:
        adopted.differences.append(
            f"As in the source's database, the search_path lacks the extensions in {', '.join(absent)}. Without their operators, "
            "citext compares as plain text. If a role or the server had another search_path there, set it here too."
        )
    elif absent:
        path += absent
        adopted.changes.append(
            f"It includes {', '.join(absent)}, so that queries find the operators and functions of extensions."
        )
        for schema in absent:  # PostgreSQL skips a schema of the path that the role may not use
            psql.run(f"SELECT format('GRANT USAGE ON SCHEMA %I TO {OWNER}', $1) \\gexec", schema)
    if path != before:
        quoted = ", ".join(psql.ask("quote_literal($1)", schema) for schema in path) or "''"
        psql.run("SELECT $1 \\gexec", f"ALTER DATABASE {DATABASE} SET search_path TO {quoted}")
    adopted.search_path = psql.ask(_VALUE, "search_path")
    if "search_path" not in adopted.settings:
        adopted.differences += _hidden_schemas(psql, source, path)


def _hidden_schemas(psql: PsqlPipe, source: Source, path: list[str]) -> list[str]:
    """Return a sentence on the dump's schemas whose tables the path does not find, if there are any."""
    with_tables = psql.ask("ARRAY(SELECT DISTINCT schemaname FROM pg_tables ORDER BY 1)")
    searched = [OWNER if schema == _USER else schema for schema in path]
    hidden = [schema for schema in with_tables if schema in source.schemas and schema not in searched]
    if not hidden:
        return []
    names = ", ".join(hidden[:_SCHEMAS_SHOWN])
    if len(hidden) > _SCHEMAS_SHOWN:
        names += f" and {len(hidden) - _SCHEMAS_SHOWN} more"
    return [
        f"The dump records no search_path, so queries must name these schemas to find their tables: {names}. "
        f"If they did not have to in the source, run ALTER DATABASE {DATABASE} SET search_path."
    ]


def _with_users_schema(path: list[str], source: Source, adopted: Adopted) -> list[str]:
    """Return a path in which "$user" finds what it found in the source, although the role has another name here.

    If the source's owner had a schema of its own name, that schema replaces "$user". Otherwise a schema named like OWNER would
    unexpectedly come first, so "$user" is removed, or only reported if the source's owner is unknown.
    """
    if _USER not in path or source.owner == OWNER:
        return list(path)
    if source.owner in source.schemas:
        adopted.changes.append(f'It has {source.owner} in place of "{_USER}", because that was the name of the owner.')
        return [source.owner if schema == _USER else schema for schema in path]
    if OWNER in source.schemas and source.owner:
        adopted.changes.append(f'It lacks "{_USER}", which would put the schema {OWNER} first.')
        return [schema for schema in path if schema != _USER]
    if OWNER in source.schemas:
        adopted.differences.append(
            f'The "{_USER}" in the search_path stands for the schema {OWNER}, where queries find and create tables first. '
            f"If they did not in the source, run ALTER DATABASE {DATABASE} SET search_path."
        )
    return list(path)


def _unrecorded_settings(psql: PsqlPipe, source: Source, adopted: Adopted) -> str:
    """Return a sentence on the settings that no dump records, with the values that the most important ones have here."""
    names = [name for name in _SHOWN_SETTINGS if name.lower() not in adopted.settings]
    values = "; ".join(f"{name} is {psql.ask(_VALUE, name)}" for name in names)
    # Only a dump that has the options of CREATE DATABASE also has the database's own settings.
    holders = "server and roles" if source.database.options else "server, roles and database"
    here = f" Here, {values}." if values else ""
    return f"This dump lacks the settings of the source's {holders}, so compare SHOW ALL on both.{here}"


def _text_differences(psql: PsqlPipe, options: Mapping[str, str]) -> list[str]:
    """Return sentences on how the source's locale and encoding, given as CREATE DATABASE `options`, differ from those here.

    Every database here uses UTF-8, and sorts by code point.
    """
    of_provider = options.get("ICU_LOCALE") or options.get("BUILTIN_LOCALE")
    collation = of_provider or options.get("LC_COLLATE") or options.get("LOCALE")
    characters = of_provider or options.get("LC_CTYPE") or options.get("LOCALE")
    differences = []
    if collation is None or not _BY_CODE_POINT.fullmatch(collation):
        there = f"The source's collation was {collation}" if collation else "The dump does not record the source's collation"
        # Suggest the ICU collation of the source's language: en_US.UTF-8 becomes en-US-x-icu. und-x-icu is ICU's neutral one.
        language = re.split(r"[.@]", collation or "")[0].replace("_", "-")
        similar = psql.ask("SELECT min(collname) FROM pg_collation WHERE collname = $1", f"{language}-x-icu") or "und-x-icu"
        differences.append(
            f"{there}. Here, text sorts by code point, so 'Zoe' comes before 'ann', and upper() and lower() follow no language. "
            f'For a language\'s rules, give a column or an ORDER BY the clause COLLATE "{similar}".'
        )
    if characters in ("C", "POSIX"):
        differences.append("Here, upper(), lower() and ILIKE know all letters. In the source, they knew only those of ASCII.")
    if (encoding := options.get("ENCODING", "UTF8")) != "UTF8":
        differences.append(f"The source's encoding was {encoding}. Here it is UTF8, so text may have other lengths and bytes.")
    return differences
