"""Runs PostgreSQL's clients in a session: pg_dump, `import`, and every command of the superuser (docs/decisions/databases.md).

    python -m loggos.fleet.postgres.clients COMMAND [OPTION ...]

The launch step puts it before such a command (sessions.py).
"""

from __future__ import annotations

import gzip
import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import zlib
from collections.abc import Sequence
from contextlib import suppress
from typing import IO, Final, cast

from loggos.fleet.postgres.dumps import Import, for_owner, rewritten
from loggos.fleet.postgres.names import DATABASE, OWNER, SUPERUSER
from loggos.fleet.postgres.programs import DatabaseError, find_programs, run

# With any schema of the owner in search_path, its functions and operators could take the place of the system's (CVE-2018-1058).
_SETTINGS: Final = {"search_path": "", "session_authorization": SUPERUSER, "role": "none", "tcp_user_timeout": "0"}
_SET_BY_OWNER: Final = f"""
SELECT json_object_agg(name, setting) FROM pg_settings WHERE context = 'user' AND lower(name) IN (
    SELECT lower(split_part(unnest(setconfig), '=', 1)) FROM pg_db_role_setting JOIN pg_database ON oid = setdatabase
    WHERE datname = '{DATABASE}' AND setrole = 0)
"""
_WELCOME: Final = f"""You are the superuser. Your search_path is empty, so write public.orders for orders.
What you create belongs to {SUPERUSER}, and the application cannot use it, unless you first run SET ROLE {OWNER}."""
# The first line ends a COPY that may be open.
_FAILURE: Final = b"\\.\nDO $$BEGIN RAISE 'this dump is incomplete, because pg_dump failed'; END$$;\n"


def _superuser_settings() -> dict[str, str]:
    """Return the settings that undo the owner's ALTER DATABASE SET. Raises DatabaseError."""
    variables = {**os.environ, "PGOPTIONS": _options(_SETTINGS)}
    defaults = json.loads(run(["psql", "-XAtqw", "--set=ON_ERROR_STOP=1", "postgres"], _SET_BY_OWNER, variables) or "{}")
    return {**defaults, **_SETTINGS}


def _options(settings: dict[str, str]) -> str:
    return " ".join("--" + re.sub(r"[\s\\]", r"\\\g<0>", f"{name}={value}") for name, value in settings.items())


def dump(command: Sequence[str]) -> int:
    """Run pg_dump. If it fails, a plain dump ends with an error, so that a psql that reads it fails too."""
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process, open(1, "wb", closefd=False) as output:
        source = cast(io.BufferedReader, process.stdout)
        is_plain = source.peek(1)[:1] in (b"-", b"")
        if is_plain:
            output.writelines(rewritten(source, for_owner))
        shutil.copyfileobj(source, output)
        if process.wait():
            output.write(_FAILURE if is_plain else b"")
            advice = "For other owners' objects and row-level security, use `loggos db dump --admin`."
            print("The dump is incomplete.", *([] if os.environ["PGUSER"] == SUPERUSER else [advice]), file=sys.stderr)
    return process.returncode


def _as_sql(source: io.BufferedReader) -> IO[bytes]:
    """Return the script of a dump in any format that is one file."""
    if source.peek(2).startswith(b"\x1f\x8b"):
        source = io.BufferedReader(cast(io.RawIOBase, gzip.open(source)))  # noqa: SIM115
    if not source.peek(7).startswith((b"PGDMP", b"toc.dat")):
        return source
    form = "--format=custom" if source.peek(1).startswith(b"P") else "--format=tar"
    # The newest reads the most versions of the format.
    restore = subprocess.Popen([find_programs() / "pg_restore", form, "--file=-"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def feed() -> None:
        with suppress(OSError, EOFError, zlib.error), cast(IO[bytes], restore.stdin) as archive:  # pg_restore reports it
            shutil.copyfileobj(source, archive)

    threading.Thread(target=feed, daemon=True).start()
    return cast(IO[bytes], restore.stdout)


def load(as_json: bool) -> int:
    """Import the dump on standard input, and print what that did. Raises DatabaseError."""
    loaded = Import()
    command = ["psql", "-Xqw", "--set=ON_ERROR_STOP=1", "--echo-errors"]
    psql = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
    try:
        with suppress(BrokenPipeError), cast(IO[bytes], psql.stdin) as script:
            script.writelines(loaded.script(_as_sql(open(0, "rb", closefd=False))))  # noqa: SIM115
    except (DatabaseError, OSError, EOFError, zlib.error) as error:
        psql.wait()
        raise DatabaseError(f"Nothing was imported, because the file cannot be used: {error}") from None
    if psql.wait() == 3:
        raise DatabaseError("Nothing was imported, because of the error above: remove its cause, and repeat the import.")
    if psql.returncode:
        raise DatabaseError("The import has lost its connection. Look whether its tables exist, and otherwise repeat it.")
    run(["psql", "-Xqw"], "ANALYZE;")
    others = [role for role, was_owner in loaded.roles.items() if not was_owner]
    if as_json:
        print(json.dumps({"tables": loaded.tables, "owner": OWNER, "roles": list(loaded.roles)}))
        return 0
    print(f"Imported {loaded.tables:,} table{'s' * (loaded.tables != 1)}. Their owner is {OWNER}, and grants were left out.")
    if others:
        print(f"Policies or user mappings name these roles, which were created without a login if missing: {', '.join(others)}")
    return 0


def main(command: Sequence[str]) -> int:
    """Run a command with the session's variables, and return its exit code. Raises DatabaseError."""
    if os.environ["PGUSER"] == SUPERUSER:
        settings = _superuser_settings()
        if command[0] == "import":  # Its script empties the path, and PostGIS adds its schemas to the application's.
            del settings["search_path"]
        os.environ["PGOPTIONS"] = _options(settings)
    if command[0] == "pg_dump":
        return dump(command)
    if command[0] == "import":
        return load(as_json="--json" in command)
    if os.isatty(0) and len(command) == 1:
        print(_WELCOME, flush=True)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # which Python ignores
    return os.execvp(command[0], list(command))


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except DatabaseError as failure:
        sys.exit(str(failure))
