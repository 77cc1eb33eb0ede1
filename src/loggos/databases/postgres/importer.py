"""Carries out `loggos db import`: loads the dump on standard input in one transaction, and reports the result.

This runs in a temporary task on a node, signed in to PostgreSQL as the superuser. The *source* is the database that was dumped,
and OWNER is the application's role, which gets all imported objects. `Import` rewrites the dump's statements, `Omissions` leaves
out what the user has named with --without, and `adopt` takes over the source's settings. The report lists the *differences*,
which are sentences on how the result may differ from the source.
"""

from __future__ import annotations

import gzip
import io
import json
import re
import shutil
import subprocess
import sys
import threading
import zlib
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import IO, Final, cast

from loggos.databases.postgres.computed_data import computed_as_text, refresh_views
from loggos.databases.postgres.dump_text import encoded
from loggos.databases.postgres.dumps import FINISH, UNSAFE_SCHEMAS, Import
from loggos.databases.postgres.omissions import IncompleteServerError, Omissions
from loggos.databases.postgres.policies import policy_differences
from loggos.databases.postgres.programs import DatabaseError, find_programs
from loggos.databases.postgres.psql_pipe import SCRIPT_ERROR, PsqlPipe
from loggos.databases.postgres.source_settings import Adopted, adopt
from loggos.fleet.managed.postgres.names import OWNER

_GZIP_MAGIC: Final = b"\x1f\x8b"
_CUSTOM_MAGIC: Final = b"PGDMP"  # pg_dump's custom format begins with these bytes.
_TAR_MAGIC: Final = b"toc.dat"  # pg_dump's tar format begins with this name of its first member.
_UNREADABLE: Final = (DatabaseError, OSError, EOFError, zlib.error)
# This captures a schema's name from PostgreSQL's error about a missing schema (group 1), or a missing table in it (group 2).
_ABSENT_SCHEMA: Final = re.compile(r'ERROR: +(?:schema "([^"]+)"|relation "([^".]+)\.[^"]+") does not exist')
# This captures the name of a function within which an object was not found.
_ABSENT_IN_FUNCTION: Final = re.compile(r'does not exist.*\nCONTEXT: +(?:SQL|PL/pgSQL) function "?([^\s"(]+)', re.DOTALL)
_WITHOUT_OPERATORS: Final = (
    "The schema {} already had functions of the application, so its operators were not on the search_path during the import. "
    "Views and constraints may compare citext as plain text in JOIN USING, CASE, NULLIF and IS DISTINCT FROM. "
    "To avoid that, import into an empty database."
)
_UNREADABLE_ARCHIVE: Final = (
    "pg_restore cannot read it. If its version is too recent for the nodes, convert it on your machine: "
    "`pg_restore --create -f - FILE | loggos db import NAME -`"
)


def load(without: Collection[str], *, as_json: bool) -> str:
    """Import the dump without these extensions and schemas, and return the report. Raises DatabaseError."""
    psql = PsqlPipe()
    report = None
    failure = ""
    try:
        omissions = Omissions(psql, without)
        loaded = Import(omissions)
        psql.send(_script(loaded, open(0, "rb", closefd=False)))  # noqa: SIM115
        psql.run(FINISH)
        adopted = adopt(psql, loaded.source, loaded.extensions)
        # The script has stored in this setting the schemas that were not safe to put on the superuser's search path.
        if unsafe := psql.ask("current_setting($1, true)", UNSAFE_SCHEMAS):
            adopted.differences.append(_WITHOUT_OPERATORS.format(unsafe))
        adopted.differences += policy_differences(psql)
        adopted.differences += computed_as_text(psql)
        adopted.differences += refresh_views(psql, loaded.unfilled_views, adopted.search_path)
        psql.run("COMMIT;")
        psql.ask("true")  # `run` does not wait, so only an answer to a later query proves that the commit has succeeded.
        report = _ImportSummary(loaded, omissions, adopted)
        psql.run("RESET search_path; ANALYZE;")
    except BrokenPipeError:  # psql has ended, and its messages say why
        pass
    except IncompleteServerError as error:
        failure = f"Nothing was imported, because {error}"
    except _UNREADABLE as error:
        failure = f"Nothing was imported, because the file cannot be used: {error}"
    code, messages = psql.close()
    sys.stderr.write(messages)
    if report is None:
        raise DatabaseError(failure or _failure(code, messages, without))
    if code:
        sys.stderr.write("The import is complete, but ANALYZE has failed: run it again, or queries may be slow.\n")
    text = json.dumps(report.fields()) if as_json else "\n".join(report.lines())
    return encoded(text).decode(errors="replace")


def _failure(code: int, messages: str, without: Collection[str]) -> str:
    """Return the error for an import whose psql has failed, with advice that fits psql's messages."""
    if code != SCRIPT_ERROR:
        return "The import has lost its connection. Look whether its tables exist, and otherwise repeat it."
    absent = _ABSENT_SCHEMA.search(messages)
    schema = absent and (absent[1] or absent[2])
    advice = "remove its cause, and repeat the import."
    if function := _ABSENT_IN_FUNCTION.search(messages):
        advice = (
            f"a dump loads with an empty search_path, and the function {function[1]} seems to need one. "
            "In the source, run ALTER FUNCTION with SET search_path FROM CURRENT for it, and dump again."
        )
    if without:
        advice += " If a table, a type or a constraint needs an extension, install it: --without does not leave those out."
    elif schema and schema != "public":
        advice = f"dump the whole database, with the schema {schema}, or leave out what refers to it with --without {schema}"
    return f"Nothing was imported, because of the error above: {advice}"


def _script(loaded: Import, source: io.BufferedReader) -> Iterator[bytes]:
    """Yield psql's input for a dump in the plain, custom or tar format, which may be gzipped.

    pg_restore converts the last two.
    """
    if source.peek(len(_GZIP_MAGIC)).startswith(_GZIP_MAGIC):
        source = io.BufferedReader(cast(io.RawIOBase, gzip.open(source)))  # noqa: SIM115
    if not source.peek(len(_TAR_MAGIC)).startswith((_CUSTOM_MAGIC, _TAR_MAGIC)):
        yield from loaded.script(source)
        return
    form = "--format=custom" if source.peek(1).startswith(b"P") else "--format=tar"
    # The newest pg_restore reads the most versions of the format. Only with --create does it write the locale and the settings.
    command = [str(find_programs() / "pg_restore"), form, "--create", "--file=-"]
    restore = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def feed() -> None:
        # After such an error, pg_restore reports the truncated input.
        with suppress(OSError, EOFError, zlib.error), cast(IO[bytes], restore.stdin) as archive:
            shutil.copyfileobj(source, archive)

    threading.Thread(target=feed, daemon=True).start()
    converted = cast(io.BufferedReader, restore.stdout)
    if not converted.peek(1):
        raise DatabaseError(_UNREADABLE_ARCHIVE)
    yield from loaded.script(converted)


class _ImportSummary:
    """The result of a complete import: `fields` for JSON, and `lines` for a reader."""

    def __init__(self, loaded: Import, omissions: Omissions, adopted: Adopted) -> None:
        self._loaded = loaded
        self._omissions = omissions
        self._adopted = adopted

    def fields(self) -> dict[str, object]:
        omissions = self._omissions
        return {
            "tables": self._loaded.tables,
            "owner": OWNER,
            "roles": list(self._loaded.roles),
            "search_path": self._adopted.search_path,
            "settings": self._adopted.settings,
            "left_out": {"extensions": omissions.extensions, "objects": omissions.objects, "rows_of": omissions.tables},
            "differences": self._differences(),
        }

    def lines(self) -> Iterator[str]:
        tables = self._loaded.tables
        adopted = self._adopted
        yield f"Imported {tables:,} {'table' if tables == 1 else 'tables'}. Their owner is {OWNER}, and grants were left out."
        if others := ", ".join(role for role, was_owner in self._loaded.roles.items() if not was_owner):
            yield f"Policies or user mappings name these roles, which were created without a login if missing: {others}"
        if adopted.settings:
            yield f"The database has these settings of the source: {', '.join(adopted.settings)}"
        if adopted.changes or "search_path" in adopted.settings:
            yield " ".join([f"The search_path is {adopted.search_path}.", *adopted.changes])
        if adopted.changes or adopted.settings:
            yield "Connections that are already open keep their former settings."
        omissions = self._omissions
        left_out = [f"the extension {name}" for name in omissions.extensions]
        left_out += [f"the rows of {name}" for name in omissions.tables]
        yield from _section("Left out:", left_out + omissions.objects)
        yield from _section("What may differ from the source:", self._differences())

    def _differences(self) -> list[str]:
        sentences = self._adopted.differences + self._loaded.differences()
        if self._omissions.extensions or self._omissions.objects:
            sentences.append("A function whose body uses something that was left out still exists, and fails when it is called.")
        return sentences


def _section(heading: str, items: list[str]) -> Iterator[str]:
    if items:
        yield f"\n{heading}"
        yield from (f"- {item}" for item in items)
