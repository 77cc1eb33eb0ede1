"""The command-line options that choose an environment or a preview of a fleet file, and reading the file with that choice.

A *fleet file* (fleet.toml) describes an application for `loggos fleet apply`. An *environment*, such as staging, is the file's
application under another name, with the overrides in its table [env.NAME]. A *preview* is such a copy for one git branch, with a
host name of its own, and expires.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from typer import Option

from loggos.base.errors import InputError
from loggos.cli.fleet import text
from loggos.cli.fleet.run import parsed
from loggos.cli.options import Duration

if TYPE_CHECKING:
    from loggos.fleet.fleet_file.reader import FleetFile

EnvOption = Annotated[str | None, Option("--env", metavar="NAME", help="Use this environment of the fleet file")]
PreviewOption = Annotated[str | None, Option("--preview", metavar="BRANCH", help="Deploy a branch's preview, which expires")]
HostOption = Annotated[str | None, Option("--host", metavar="NAME", help="The preview's host [default: below the environment's]")]
_LIFETIME = Duration("ms", bare=None, low="1s")  # parses a duration of at least 1 s, which must have a unit, into milliseconds
ExpiresOption = Annotated[int | None, _LIFETIME.option("--expires", help="How long the preview stays [default: 7d]")]


def read_chosen(
    path: Path, env: str | None, preview: str | None = None, host: str | None = None, expires_ms: int | None = None
) -> FleetFile:
    """Read a fleet file as the environment `env` or the preview of the branch `preview`, or plainly without either.

    `host` and `expires_ms` apply only to a preview. Raises InputError.
    """
    from loggos.balance.policies import POLICIES
    from loggos.fleet.fleet_file.overrides import Choice, parse_host
    from loggos.fleet.fleet_file.reader import read_fleet_file

    for option, value in ("--env", env), ("--preview", preview):
        # An empty value usually comes from a shell variable that is not set. Ignoring it would deploy to production.
        if value is not None and not value.strip():
            raise InputError(f"{option} is empty: give it a value, or leave it out")
    for option, given in ("--host", host), ("--expires", expires_ms):
        if given is not None and not preview:
            raise InputError(f"{option} is for a preview: add --preview BRANCH, or leave it out")
    host = "" if host is None else parsed("--host", parse_host, host)
    choice = Choice(env or "", preview or "", host, expires_ms or 0) if env or preview else None
    return read_fleet_file(path, POLICIES, choice)


def without_shared_tables(file: FleetFile, as_json: bool) -> FleetFile:
    """Return the file without its tables for the reverse proxy and the scheduler's queues, and print a note if it had any.

    Those belong to the whole cluster, so deploying an environment must not change them.
    """
    specs = tuple(spec for spec in file.specs if spec.application)  # The proxy belongs to no application.
    if (file.queues or specs != file.specs) and not as_json:
        print(text.wrapped("The cluster's proxy and queues stay as they are: only a plain `loggos fleet apply` changes them."))
    return replace(file, specs=specs, queues=())
