"""Rewrites the SQL that pg_dump writes, so that it loads into a database of Loggos. Data passes unchanged.

The patterns match only at the start of a statement, in pg_dump's own spelling, and never within a string or a function's body.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import IO, Final

from loggos.fleet.postgres.modules import GRANT_CONFIGURATION
from loggos.fleet.postgres.names import OWNER
from loggos.fleet.postgres.programs import DatabaseError

DATA_BYTES_MAX: Final = 1 << 20  # read at a time, because a row may be larger than a session's memory
IMPORTER: Final = "loggos_import"  # a superuser that exists only within the transaction, so that REASSIGN OWNED finds its objects


def _pattern(text: str) -> re.Pattern[bytes]:
    return re.compile(text.replace("<name>", r'(?:"(?:[^"]|"")+"|[\w$]+)').encode(), re.DOTALL)


_TOKEN: Final = _pattern(r"""--.*|/\*|(?<![\w$\x80-\xff])\$[\w\x80-\xff]*\$|['"\\]|;\s*""")
_NAME: Final = _pattern("<name>")
_COPY: Final = _pattern(r"(?i)\s*COPY\s.*\sFROM\s+stdin\b")
_SCHEMA: Final = _pattern(r"\ACREATE SCHEMA (?!IF NOT EXISTS )")
_OWNER: Final = _pattern(r"ALTER .* OWNER TO (<name>);\s*\Z")
_EXTENSION: Final = _pattern(r"CREATE EXTENSION IF NOT EXISTS (<name>) WITH SCHEMA (<name>)")
_ROLES: Final = _pattern(
    r"CREATE (?:POLICY <name> ON <name>\.<name>(?: AS \w+)?(?: FOR \w+)? TO|USER MAPPING FOR) (<name>(?:, <name>)*)"
)
_SUPERUSER_OWNS: Final = _pattern(r"CREATE (EXTENSION|EVENT TRIGGER|FOREIGN DATA WRAPPER|SUBSCRIPTION) ")
_OTHER_DATABASE: Final = _pattern(r"\\|(CREATE|DROP) DATABASE |CREATE ROLE ")
_LEFT_OUT: Final = _pattern(
    r"GRANT |REVOKE (?!ALL ON (FUNCTION|PROCEDURE) .* FROM PUBLIC;)|ALTER DEFAULT PRIVILEGES |(RE)?SET SESSION AUTHORIZATION"
    r"|SET (default_tablespace|transaction_timeout) |BEGIN;|COMMIT;|\\(un)?restrict "
    r'|CREATE EVENT TRIGGER .* EXECUTE FUNCTION "?_heroku"?\.'  # they call what only Heroku has
)
_BEGIN: Final = f"SET search_path = ''; BEGIN; CREATE ROLE {IMPORTER} SUPERUSER; SET ROLE {IMPORTER};\n"
# An event trigger also runs in the superuser's sessions, so the application must be unable to replace its function.
_COMMIT: Final = f"""
SET ROLE NONE; SET search_path = '';
SELECT format('ALTER FUNCTION %s OWNER TO SESSION_USER', oid::regprocedure) FROM pg_proc
WHERE proowner = '{IMPORTER}'::regrole AND prorettype = 'event_trigger'::regtype \\gexec
REASSIGN OWNED BY {IMPORTER} TO {OWNER}; DROP ROLE {IMPORTER};
{GRANT_CONFIGURATION}
COMMIT;
"""


def rewritten(source: IO[bytes], rewrite: Callable[[bytes], bytes]) -> Iterator[bytes]:
    """Yield a script in which `rewrite` has replaced each statement, and each line between them. Raises DatabaseError."""
    begun: list[bytes] = []
    closer = b""  # of the string, name or comment that is open
    for line in source:
        if not begun and (line.isspace() or line.startswith((b"--", b"\\"))):
            yield rewrite(line)
            continue
        start = position = 0
        while (end := line.find(closer, position)) >= 0:
            token = _TOKEN.search(line, end + len(closer))
            closer = b""
            if token is None or token[0].startswith(b"--"):
                break
            position = token.end()
            if token[0] == b"\\":
                raise DatabaseError("it has a command of psql within a statement, which pg_dump never writes")
            if not token[0].startswith(b";"):
                closer = b"*/" if token[0] == b"/*" else token[0]
                continue
            statement = b"".join([*begun, line[start:position]])
            begun.clear()
            start = position
            yield rewrite(statement)
            if _COPY.match(statement):
                yield from _data(source)
        if begun or (start < len(line) and not line.startswith(b"--", start)):
            begun.append(line[start:])
    yield from begun


def _data(source: IO[bytes]) -> Iterator[bytes]:
    is_at_start = True
    for part in iter(partial(source.readline, DATA_BYTES_MAX), b""):
        yield part
        if is_at_start and part in (b"\\.\n", b"\\.\r\n"):
            return
        is_at_start = part.endswith(b"\n")


def _literal(text: bytes) -> bytes:
    return b"E'%s'" % text.replace(b"\\", b"\\\\").replace(b"'", b"''")


def _unquoted(name: bytes) -> bytes:
    return name[1:-1].replace(b'""', b'"') if name.startswith(b'"') else name


def for_owner(statement: bytes) -> bytes:
    """Return a statement so that it also succeeds where the superuser has created the extensions, with their schemas."""
    if statement.startswith((b"COMMENT ON EXTENSION ", b"COMMENT ON SCHEMA ")):
        return b"DO %s;\n" % _literal(b"BEGIN %s EXCEPTION WHEN insufficient_privilege THEN END" % statement.rstrip())
    return _SCHEMA.sub(b"CREATE SCHEMA IF NOT EXISTS ", statement)


class Import:
    """Turns any database's dump into one transaction of the superuser, after which the application owns its objects."""

    def __init__(self) -> None:
        self.tables = 0
        self.roles: dict[str, bool] = {}  # those that policies and user mappings name, and whether each was an owner
        self._owners: set[bytes] = set()
        self._is_complete = False

    def script(self, source: IO[bytes]) -> Iterator[bytes]:
        """Yield the input for psql. It commits only if the dump is complete. Raises DatabaseError."""
        yield _BEGIN.encode()
        yield from rewritten(source, self._rewrite)
        if not self._is_complete:
            raise DatabaseError('it lacks the last line of a dump, "PostgreSQL database dump complete": make the dump again')
        yield _COMMIT.encode()

    def _rewrite(self, statement: bytes) -> bytes:
        if statement.startswith(b"-- PostgreSQL database dump"):
            self._is_complete = statement.rstrip().endswith(b" complete")
        self.tables += statement.startswith((b"CREATE TABLE ", b"CREATE UNLOGGED TABLE "))
        if owner := _OWNER.match(statement):
            self._owners.add(_unquoted(owner[1]))
        if owner or _LEFT_OUT.match(statement):
            return b""
        if _OTHER_DATABASE.match(statement):
            raise DatabaseError("it creates or changes to another database or role: make it with pg_dump, and without --create")
        if roles := _ROLES.match(statement):
            return b"".join(map(self._provide_role, _NAME.findall(roles[1]))) + statement
        if extension := _EXTENSION.match(statement):
            return _drop_misplaced(*extension.groups()) + _as_role(b"NONE", statement)
        if _SUPERUSER_OWNS.match(statement):
            return _as_role(b"NONE", statement)
        if statement.startswith(b"SELECT pg_catalog.lo_create("):  # REASSIGN OWNED would need a lock for each large object
            return _as_role(OWNER.encode(), statement)
        return _SCHEMA.sub(b"CREATE SCHEMA IF NOT EXISTS ", statement)

    def _provide_role(self, quoted: bytes) -> bytes:
        """Create a missing role, which cannot sign in. The application takes the place of a former owner in its policies."""
        name = _unquoted(quoted)
        if name.lower() == b"public" or name == OWNER.encode():
            return b""
        self.roles[name.decode(errors="replace")] = name in self._owners
        create = b"CREATE ROLE " + quoted + (b" ROLE " + OWNER.encode() if name in self._owners else b"")
        return b"SELECT %s WHERE pg_catalog.to_regrole(%s) IS NULL \\gexec\n" % (_literal(create), _literal(quoted))


def _as_role(role: bytes, statement: bytes) -> bytes:
    return b"SET ROLE %s; %sSET ROLE %s;\n" % (role, statement, IMPORTER.encode())


def _drop_misplaced(extension: bytes, schema: bytes) -> bytes:
    """Drop an extension that exists in another schema than the one in which the dump refers to it. This fails if it is in use."""
    values = (b"DROP EXTENSION " + extension, _unquoted(extension), schema)
    query = b"SELECT %s FROM pg_catalog.pg_extension WHERE extname = %s AND extnamespace <> %s::regnamespace \\gexec\n"
    return query % tuple(map(_literal, values))
