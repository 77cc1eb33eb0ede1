"""Runs PostgreSQL's clients in a session: pg_dump, `import`, and every command of the superuser (docs/decisions/databases.md).

    python -m loggos.fleet.postgres.clients COMMAND [OPTION ...]

The launch step puts it before such a command (sessions.py).
"""

from __future__ import annotations

import io
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from typing import Final, cast

from loggos.databases.postgres.dumps import for_owner, rewritten
from loggos.databases.postgres.importer import load
from loggos.databases.postgres.programs import DatabaseError, run
from loggos.fleet.managed.postgres.names import DATABASE, OWNER, SUPERUSER

# With any schema of the owner in search_path, its functions and operators could take the place of the system's (CVE-2018-1058).
_SETTINGS: Final = {
    "search_path": "",
    "session_authorization": SUPERUSER,
    "role": "none",
    "tcp_user_timeout": "0",
    "default_transaction_read_only": "off",  # so that the superuser can delete data on a full disk
}
_SET_BY_OWNER: Final = f"""
SELECT json_object_agg(name, setting) FROM pg_settings WHERE context = 'user' AND lower(name) IN (
    SELECT lower(split_part(unnest(setconfig), '=', 1)) FROM pg_db_role_setting JOIN pg_database ON oid = setdatabase
    WHERE datname = '{DATABASE}' AND setrole = 0)
"""
_WELCOME: Final = f"""You are the superuser. Your search_path is empty, so write public.orders for orders.
What you create belongs to {SUPERUSER}, and the application cannot use it, unless you first run SET ROLE {OWNER}."""
_WITHOUT: Final = "--without="
# The first line ends a COPY that may be open.
_FAILURE: Final = b"\\.\nDO $$BEGIN RAISE 'this dump is incomplete, because pg_dump failed'; END$$;\n"


def _superuser_settings() -> dict[str, str]:
    """Return the settings that undo the owner's ALTER DATABASE SET. Raises DatabaseError."""
    variables = {**os.environ, "PGOPTIONS": _options(_SETTINGS)}
    defaults = json.loads(run(["psql", "-XAtqw", "--set=ON_ERROR_STOP=1", "postgres"], _SET_BY_OWNER, variables) or "{}")
    return {**defaults, **_SETTINGS}


def _options(settings: dict[str, str]) -> str:
    """Return settings as the value of $PGOPTIONS, in which a backslash escapes spaces and itself."""
    return " ".join("--" + re.sub(r"[\s\\]", r"\\\g<0>", f"{name}={value}") for name, value in settings.items())


def dump(command: Sequence[str]) -> int:
    """Run pg_dump. If it fails, a plain dump ends with an error, so that a psql that reads it fails too."""
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process, open(1, "wb", closefd=False) as output:
        source = cast(io.BufferedReader, process.stdout)
        is_plain = source.peek(1)[:1] in (b"-", b"")  # a script begins with a comment, unlike an archive
        if is_plain:
            output.writelines(rewritten(source, for_owner))
        shutil.copyfileobj(source, output)
        if process.wait():
            if is_plain:
                output.write(_FAILURE)
            message = "The dump is incomplete."
            if os.environ["PGUSER"] != SUPERUSER:
                message += " For other owners' objects and row-level security, use `loggos db dump --admin`."
            print(message, file=sys.stderr)
    return process.returncode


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
        without = [word.removeprefix(_WITHOUT) for word in command if word.startswith(_WITHOUT)]
        print(load(without, as_json="--json" in command))
        return 0
    if os.isatty(0) and len(command) == 1:
        print(_WELCOME, flush=True)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # which Python ignores
    return os.execvp(command[0], list(command))


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except DatabaseError as failure:
        sys.exit(str(failure))
