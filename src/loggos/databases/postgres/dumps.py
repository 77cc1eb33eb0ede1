"""Rewrites the SQL that pg_dump writes, so that it loads into a database of Loggos. Data passes unchanged.

`for_owner` adapts the output of `loggos db dump`, so that the application's role can load it. `Import` adapts a dump from any
server for `loggos db import`: it drops owners and grants, creates what the dump takes for granted, and loads everything as a
temporary superuser, whose objects then pass to the application.

The patterns match only at the start of a statement, in pg_dump's own spelling, and never within a string or a function's body.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import IO, Final

from loggos.databases.postgres.dump_source import Completeness, Source
from loggos.databases.postgres.dump_text import (
    COPY,
    NAME,
    CutShortError,
    decoded,
    literal,
    name_of,
    pattern,
    rows,
    statements,
    unquoted,
)
from loggos.databases.postgres.modules import GRANT_CONFIGURATION
from loggos.databases.postgres.omissions import MISSING, TABLE, Omissions
from loggos.databases.postgres.providers import Providers
from loggos.fleet.managed.postgres.names import OWNER

IMPORTER: Final = "loggos_import"  # a superuser that exists only within the transaction, so that REASSIGN OWNED finds its objects

_SCHEMA: Final = pattern(r"\ACREATE SCHEMA (?!IF NOT EXISTS )")
_OWNER: Final = pattern(r"ALTER .* OWNER TO (<name>);\s*\Z")
_EXTENSION: Final = pattern(r"CREATE EXTENSION IF NOT EXISTS (<name>) WITH SCHEMA (<name>)")
_PUBLICATION: Final = pattern(r"ALTER PUBLICATION (<name>) ADD ")
_SUBSCRIPTION: Final = pattern(r"CREATE SUBSCRIPTION (<name>) .*\bconnect = false")
_REFRESH: Final = pattern(r"REFRESH MATERIALIZED VIEW (<name>\.<name>);")
_ROLES: Final = pattern(
    r"CREATE (?:POLICY <name> ON <name>\.<name>(?: AS \w+)?(?: FOR \w+)? TO|USER MAPPING FOR) (<name>(?:, <name>)*)"
)
_SUPERUSER_OWNS: Final = pattern(r"CREATE (EXTENSION|EVENT TRIGGER|FOREIGN DATA WRAPPER|SUBSCRIPTION) ")
_RESTRICTION: Final = pattern(r"REVOKE ALL ON (FUNCTION|PROCEDURE) .* FROM PUBLIC;")
_LEFT_OUT: Final = pattern(
    r"GRANT |REVOKE |ALTER DEFAULT PRIVILEGES |(RE)?SET SESSION AUTHORIZATION"
    r"|SET (default_tablespace|transaction_timeout) |BEGIN;|COMMIT;"
)
# SQL has no place for the schema of the "=" that these imply. With pg_dump's empty path, citext would be compared as text.
# The function ll_to_earth of earthdistance 1.1, which indexes call, does not name its own schema either.
_IMPLIED_OPERATOR: Final = pattern(
    r"(?:CREATE|ALTER) .*?(?: DISTINCT FROM |NULLIF\(|\bJOIN [^;]* USING \(|\bCASE (?!\s*WHEN)| IN \(|\bll_to_earth\b)"
)
_EMPTY_PATH: Final = b"SELECT pg_catalog.set_config('search_path', '', false);"
# Such a statement gets the extensions' schemas as its path, except those with the application's code (CVE-2018-1058).
# This setting then names the exceptions.
UNSAFE_SCHEMAS: Final = "loggos.unsafe_schemas"
_OPERATORS_PATH: Final = f"""
WITH schemas AS (
    SELECT DISTINCT extnamespace::regnamespace::text AS name, NOT EXISTS (
        SELECT FROM pg_roles WHERE NOT rolsuper AND oid IN (
            SELECT proowner FROM pg_proc WHERE pronamespace = extnamespace
            UNION SELECT oprowner FROM pg_operator WHERE oprnamespace = extnamespace)) AS is_safe
    FROM pg_extension WHERE extnamespace <> 'pg_catalog'::regnamespace AND extnamespace IN (SELECT oprnamespace FROM pg_operator))
SELECT set_config('search_path', coalesce(string_agg(name, ',') FILTER (WHERE is_safe), ''), false),
    set_config('{UNSAFE_SCHEMAS}', string_agg(name, ', ') FILTER (WHERE NOT is_safe), true) FROM schemas;
"""
_BEGIN: Final = f"SET search_path = ''; BEGIN; CREATE ROLE {IMPORTER} SUPERUSER; SET ROLE {IMPORTER};\n"
# An event trigger also runs in the superuser's sessions, so the application must be unable to replace its function.
FINISH: Final = f"""
SET ROLE NONE; SET search_path = '';
SELECT format('ALTER FUNCTION %s OWNER TO SESSION_USER', oid::regprocedure) FROM pg_proc
WHERE proowner = '{IMPORTER}'::regrole AND prorettype = 'event_trigger'::regtype \\gexec
REASSIGN OWNED BY {IMPORTER} TO {OWNER}; DROP ROLE {IMPORTER};
{GRANT_CONFIGURATION}
"""


def rewritten(source: IO[bytes], rewrite: Callable[[bytes], bytes]) -> Iterator[bytes]:
    """Yield a script in which `rewrite` has replaced each statement, and each line between them. Raises DatabaseError."""
    try:
        for statement in statements(source):
            yield rewrite(statement)
            if COPY.match(statement):
                yield from rows(source)
    except CutShortError as error:  # the program that wrote it reports why
        yield error.rest


def _unless(conditions: str, statement: bytes) -> bytes:
    """Wrap a statement so that it ignores the errors that `conditions` names, as PL/pgSQL's WHEN does."""
    return b"DO %s;\n" % literal(b"BEGIN %s EXCEPTION WHEN %s THEN END" % (statement.rstrip(), conditions.encode()))


def for_owner(statement: bytes) -> bytes:
    """Return a statement so that it also succeeds where the superuser has created the extensions, with their schemas."""
    if statement.startswith((b"COMMENT ON EXTENSION ", b"COMMENT ON SCHEMA ")):
        return _unless("insufficient_privilege", statement)
    return _SCHEMA.sub(b"CREATE SCHEMA IF NOT EXISTS ", statement)


class Import:
    """Turns any database's dump into a transaction of the superuser. After FINISH, the application owns its objects."""

    def __init__(self, omissions: Omissions | None = None) -> None:
        self.tables = 0
        self.roles: dict[str, bool] = {}  # those that policies and user mappings name, and whether each was an owner
        self.extensions: list[str] = []
        self.unfilled_views: list[str] = []  # materialized, in the order in which the caller must refresh them
        self.source = Source()
        self._omissions = omissions
        self._completeness = Completeness()
        self._providers = Providers()
        self._owners: set[bytes] = set()
        self._subscriptions: list[str] = []
        self._has_empty_path = False

    def script(self, source: IO[bytes]) -> Iterator[bytes]:
        """Yield the input for psql, which begins the transaction. Raises DatabaseError unless all of the dump can be loaded."""
        yield _BEGIN.encode()
        for statement in statements(source):
            is_omitting = self._omissions is not None and self._omissions.is_active
            if statement.startswith(b"INSERT INTO ") and not is_omitting:  # a dump may have one for each row
                yield statement
                continue
            if self._is_left_out(statement):
                continue
            if view := _REFRESH.match(statement):
                self.unfilled_views.append(decoded(view[1]))
                continue
            yield from self._prerequisites(statement)
            before, after = self._context(statement)
            yield before
            if self._omissions and self._omissions.handles(statement):
                if _has_rows_to_skip(statement, source):
                    self._omissions.note_rows(statement)
            else:
                yield self._rewrite(statement)
                if COPY.match(statement):
                    yield from rows(source)
            yield after
        self._completeness.finish()
        if self._omissions:
            self._omissions.finish()

    def differences(self) -> list[str]:
        """Return a sentence for each way in which the loaded objects differ from the source's."""
        sentences = self._providers.differences()
        if self._subscriptions:
            names = ", ".join(self._subscriptions)
            sentences.append(f"These subscriptions are disabled, so that they take no changes away from the source: {names}.")
        if self.source.has_roles:
            sentences.append("The dump's roles were left out. Declare those that you need in the fleet file.")
        if not self._completeness.is_proven:
            sentences.append("The dump has no line that marks its end, so check that the command which wrote it has succeeded.")
        return sentences

    def _is_left_out(self, statement: bytes) -> bool:
        """Learn from a statement about the source, and return whether the statement must not be run."""
        self._completeness.read(statement)
        is_of_server = self.source.read(statement)
        if owner := _OWNER.match(statement):
            self._owners.add(unquoted(owner[1]))
        is_replaced = _LEFT_OUT.match(statement) and not _RESTRICTION.match(statement)
        return bool(is_of_server or owner or is_replaced) or self._providers.is_left_out(statement)

    def _prerequisites(self, statement: bytes) -> Iterator[bytes]:
        """Yield what creates the objects that a statement needs, and that the dump may lack."""
        if roles := _ROLES.match(statement):
            yield from map(self._provide_role, NAME.findall(roles[1]))
        if publication := _PUBLICATION.match(statement):
            absent = b"NOT EXISTS (SELECT FROM pg_catalog.pg_publication WHERE pubname = %s)" % literal(unquoted(publication[1]))
            yield _run_if(absent, b"CREATE PUBLICATION " + publication[1])
        yield from self._providers.functions(statement, self.source.schemas)

    def _context(self, statement: bytes) -> tuple[bytes, bytes]:
        """Return what gives a statement another role or search path than the rest of the dump has, and what undoes that."""
        if statement.startswith((_EMPTY_PATH, b"SET search_path ")):  # the latter in dumps from before 2018
            self._has_empty_path = statement.startswith(_EMPTY_PATH)
        if _SUPERUSER_OWNS.match(statement):
            return _as_role("NONE")
        if statement.startswith(b"SELECT pg_catalog.lo_create("):  # REASSIGN OWNED would need a lock for each large object
            return _as_role(OWNER)
        if self.extensions and self._has_empty_path and _IMPLIED_OPERATOR.match(statement):
            return _OPERATORS_PATH.encode(), _EMPTY_PATH + b"\n"
        return b"", b""

    def _rewrite(self, statement: bytes) -> bytes:
        """Return the SQL to run for a statement, and count what it creates for the report."""
        if TABLE.match(statement):
            self.tables += 1
        if subscription := _SUBSCRIPTION.match(statement):
            self._subscriptions.append(name_of(subscription[1]))
        if _RESTRICTION.match(statement):  # an extension of another version has other functions
            return _unless(MISSING, statement)
        if extension := _EXTENSION.match(statement):
            self.extensions.append(name_of(extension[1]))
            return _provide_schema(extension[2]) + _drop_misplaced(*extension.groups()) + statement
        return _SCHEMA.sub(b"CREATE SCHEMA IF NOT EXISTS ", statement)

    def _provide_role(self, quoted: bytes) -> bytes:
        """Create a missing role, which cannot sign in. The application takes the place of a former owner in its policies."""
        name = unquoted(quoted)
        if name.lower() == b"public" or name == OWNER.encode():
            return b""
        was_owner = name in self._owners
        self.roles[name.decode(errors="replace")] = was_owner
        create = b"CREATE ROLE " + quoted
        if was_owner:
            create += b" ROLE " + OWNER.encode()
        return _run_if(b"pg_catalog.to_regrole(%s) IS NULL" % literal(quoted), create)


def _has_rows_to_skip(statement: bytes, source: IO[bytes]) -> bool:
    """Consume the data of a COPY that is left out, and return whether it had a row. Any other statement may have had rows."""
    if not COPY.match(statement):
        return True
    parts = sum(1 for _ in rows(source))
    return parts > 1  # the last part is the end mark


def _as_role(role: str) -> tuple[bytes, bytes]:
    """Return the statement that switches to a role, and the one that switches back."""
    return f"SET ROLE {role};\n".encode(), f"SET ROLE {IMPORTER};\n".encode()


def _run_if(condition: bytes, statement: bytes) -> bytes:
    """Return input for psql that runs a statement only if a condition in SQL holds."""
    return b"SELECT %s WHERE %s \\gexec\n" % (literal(statement), condition)


def _provide_schema(schema: bytes) -> bytes:
    """Create an extension's schema, which the dump lacks if it is the provider's."""
    create = b"CREATE SCHEMA %s; GRANT USAGE ON SCHEMA %s TO PUBLIC" % (schema, schema)
    return _run_if(b"pg_catalog.to_regnamespace(%s) IS NULL" % literal(schema), create)


def _drop_misplaced(extension: bytes, schema: bytes) -> bytes:
    """Drop an extension that exists in another schema than the one in which the dump refers to it. This fails if it is in use."""
    values = (b"DROP EXTENSION " + extension, unquoted(extension), schema)
    query = b"SELECT %s FROM pg_catalog.pg_extension WHERE extname = %s AND extnamespace <> %s::regnamespace \\gexec\n"
    return query % tuple(map(literal, values))
