"""Leaves extensions out of an import on request, together with the objects that cannot be created without them.

`loggos db import` loads a dump of pg_dump through `psql`, one open transaction. It offers each statement to `Omissions` first.
The user names the extensions and schemas to leave out with --without. In a pattern, `<name>` stands for an SQL identifier.

A dump does not say what depends on an extension, so PostgreSQL decides: each object that holds no data is attempted, and is left
out if it refers to something that does not exist. A table that the dump creates is never left out, nor are its rows, its unique
and check constraints, or its restrictive policies.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from loggos.databases.postgres.imports.dump_source import PREAMBLE
from loggos.databases.postgres.imports.dump_text import decoded, name_of, pattern
from loggos.databases.postgres.instance.packages import module_advice
from loggos.databases.postgres.instance.programs import DatabaseError

if TYPE_CHECKING:
    from loggos.databases.postgres.imports.psql_pipe import PsqlPipe

# These are PL/pgSQL's names for the errors that say that an object does not exist.
MISSING: Final = "invalid_schema_name OR undefined_table OR undefined_function OR undefined_object"
TABLE: Final = pattern(r"CREATE (?:UNLOGGED )?TABLE ")
_TITLE_CHARS_MAX: Final = 100
_EXTENSION: Final = pattern(r"CREATE EXTENSION (?:IF NOT EXISTS )?(<name>)")
# This matches a statement that loads rows. Group 1 is the qualified table, and group 2 its schema.
_ROWS: Final = pattern(r"(?:COPY|INSERT INTO) ((<name>)\.<name>)")
# These statements only add to an existing object: a comment, a sequence's value, row security, a trigger's state, and the like.
# If the object was left out, they are skipped without a report.
_DESCRIPTION: Final = pattern(
    r"COMMENT ON |SELECT pg_catalog\.setval\(|ALTER (?:EVENT TRIGGER|INDEX) "
    r"|ALTER TABLE (?:ONLY )?<name>\.<name> "
    r"(?:(?:ENABLE|FORCE) ROW LEVEL SECURITY;|(?:ENABLE|DISABLE) (?:\w+ )?TRIGGER |CLUSTER ON )"
)
# These statements create objects that hold no data, and so may be left out. Each omission is reported.
_OPTIONAL: Final = pattern(
    r"CREATE (?:OR REPLACE )?(?:(?:MATERIALIZED )?VIEW|FUNCTION|PROCEDURE|AGGREGATE|OPERATOR|CAST|INDEX|STATISTICS|TRANSFORM"
    r"|RULE|(?:EVENT )?TRIGGER|FOREIGN (?:DATA WRAPPER|TABLE)|SERVER|USER MAPPING|TEXT SEARCH \w+) "
    r"|CREATE POLICY <name> ON <name>\.<name> (?!AS RESTRICTIVE)"
    r"|ALTER (?:PUBLICATION|FOREIGN TABLE|TEXT SEARCH CONFIGURATION) "
    r"|ALTER TABLE (?:ONLY )?<name>\.<name>\s+ADD CONSTRAINT <name> FOREIGN KEY "
)
_VIEW: Final = pattern(r"CREATE OR REPLACE VIEW (<name>\.<name>)")
# This matches the first token after the object's name in a statement.
_TITLE_END: Final = re.compile(r"\(| (?:AS|FOR|TO|USING|WITH|BEFORE|AFTER|INSTEAD|IS) |;")


class IncompleteServerError(DatabaseError):
    """The dump needs extensions or schemas that do not exist here, and the user has not asked to leave them out."""


class Omissions:
    """Decides which statements of a dump are left out. `without` has names of extensions and schemas."""

    def __init__(self, psql: PsqlPipe, without: Collection[str]) -> None:
        self.extensions: list[str] = []  # These extensions were left out on request.
        self.objects: list[str] = []  # the other objects that were left out, each with the reason
        self.tables: list[str] = []  # The rows of these tables were left out.
        self._psql = psql
        self._without = without
        self._available = set(psql.ask("SELECT array_agg(name) FROM pg_catalog.pg_available_extensions"))
        self._version = int(psql.ask("pg_catalog.current_setting('server_version_num')")) // 10_000
        self._unavailable: list[str] = []  # These extensions are neither installed nor in `without`, so the import will fail.
        self._absent_schemas: list[str] = []  # The dump has rows for these schemas but not their tables, so the import will fail.
        self._exists: dict[bytes, bool] = {}  # This caches whether each table exists.
        self._lacks_extension = False  # an extension of the present dump was left out; a file may hold several dumps

    @property
    def is_active(self) -> bool:
        """Whether anything is to be left out."""
        return bool(self._without or self._unavailable)

    def handles(self, statement: bytes) -> bool:
        """Return True if the statement was left out or was run here, and False if the caller must run it.

        Raises IncompleteServerError at the first table if extensions are unavailable.
        """
        if extension := _EXTENSION.match(statement):
            return self._omits_extension(name_of(extension[1]))
        # Another dump begins within the file.
        if statement.startswith(PREAMBLE):
            self._lacks_extension = False
        if not self.is_active:
            return False
        if TABLE.match(statement):  # all extensions come before the tables, so one error can name them all
            self._check_extensions()
        if table := _ROWS.match(statement):
            return self._omits_rows(table[1], name_of(table[2]))
        if _DESCRIPTION.match(statement):
            self._psql.attempt(decoded(statement), MISSING)
        elif _OPTIONAL.match(statement):
            self._attempt(statement, MISSING)
        elif statement.startswith(b"SECURITY LABEL "):
            self._attempt(statement, f"{MISSING} OR invalid_parameter_value")  # the error for a provider that is not loaded
        else:
            return False
        return True

    def _attempt(self, statement: bytes, conditions: str) -> None:
        """Run a statement. If it fails with one of the errors `conditions`, record its object as left out."""
        error = self._psql.attempt(decoded(statement), conditions)
        if not error:
            return
        self.objects.append(f"{_title(statement)}: {error}")
        # To break a cycle, pg_dump has first created a placeholder view that returns one row of nulls. That must not remain.
        if view := _VIEW.match(statement):
            self._psql.attempt(f"DROP VIEW {decoded(view[1])}", MISSING)

    def _omits_extension(self, name: str) -> bool:
        """Return whether an extension is left out, because the user has named it or because it is not installed."""
        if name in self._without:
            self.extensions.append(name)
        elif name not in self._available:
            self._unavailable.append(name)
        else:
            return False
        self._lacks_extension = True
        return True

    def _omits_rows(self, table: bytes, schema: str) -> bool:
        """Return whether a table's rows are left out, because the table does not exist.

        That is expected for the table of an extension that was left out, and in a schema that the user has named. Any other
        schema without tables is missing from the dump. It is recorded, so that `finish` can name all such schemas in one error.
        """
        if table not in self._exists:
            self._exists[table] = self._psql.ask("pg_catalog.to_regclass($1) IS NOT NULL", decoded(table))
        is_allowed = self._exists[table] or self._lacks_extension or schema in self._without
        if not is_allowed and schema not in self._absent_schemas:
            has_tables = "EXISTS (SELECT FROM pg_catalog.pg_tables WHERE schemaname = $1)"
            if self._psql.ask(has_tables, schema) or schema == "public":
                return False  # PostgreSQL reports the missing table
            self._absent_schemas.append(schema)
        return not self._exists[table]

    def note_rows(self, statement: bytes) -> None:
        """Record that a statement which was left out had rows, if it is a COPY or an INSERT."""
        table = _ROWS.match(statement)
        if not table:
            return
        name = decoded(table[1]).replace('"', "")
        if name not in self.tables:
            self.tables.append(name)

    def finish(self) -> None:
        """Raise IncompleteServerError if something was left out that the user has not named."""
        self._check_extensions()
        if self._absent_schemas:
            raise IncompleteServerError(
                f"the dump has rows for tables that it does not create, in these schemas: {', '.join(self._absent_schemas)}. "
                f"Dump those schemas too, or leave their rows out with {self._option(self._absent_schemas)}"
            )

    def _check_extensions(self) -> None:
        if self._unavailable:
            raise IncompleteServerError(
                f"the dump needs extensions that are not installed: {', '.join(self._unavailable)}. "
                f"Either {module_advice(self._unavailable, self._version)}, "
                f"or leave them out with {self._option(self._unavailable)}"
            )

    def _option(self, names: list[str]) -> str:
        """Return the option that also leaves out `names`, for the advice in an error."""
        return f"--without {','.join((*self._without, *names))}"


def _title(statement: bytes) -> str:
    """Return the beginning of a statement, up to the name of its object."""
    words = " ".join(decoded(statement).split())
    words = re.sub(r'"([a-z_][a-z0-9_]*)"', r"\1", words).replace("CREATE OR REPLACE ", "CREATE ")
    # Mask what must not count as the title's end, at the same length: quoted names, and the FOR of two kinds of statement.
    head = re.sub(r'"[^"]*"|(?<=MAPPING )FOR|(?<=LABEL )FOR', lambda kept: "_" * len(kept[0]), words)
    end = _TITLE_END.search(head)
    title = words[: end.start()] if end else words
    return title.rstrip()[:_TITLE_CHARS_MAX]
