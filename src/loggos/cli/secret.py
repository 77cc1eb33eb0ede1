"""`loggos secret`: set, import, list and remove the secrets that the fleet's tasks receive as variables and files."""

from __future__ import annotations

import getpass
import json
import secrets
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Final

from typer import Argument, Option

from loggos.base.errors import ConfigError
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.connection import fleet_client
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import warn
from loggos.cli.fleet import text
from loggos.cli.fleet.applications import find_application
from loggos.cli.fleet.destroy import inventory_lines
from loggos.cli.fleet.output import OUTAGE_S
from loggos.cli.fleet.releasing import await_release, require_done
from loggos.cli.fleet.rollout import ChangeOptions, DiscardOption, await_rollout, require_success
from loggos.cli.framework import DEFAULT_CHOICE, ClusterOption, JsonOption, YesOption, command_group
from loggos.cli.options import confirm
from loggos.cli.tables import show
from loggos.client.fleet.api import FleetClient
from loggos.fleet.api.endpoints.secrets import (
    SECRET_CHANGE,
    SECRET_LIST,
    SECRET_REMOVE,
    SECRET_SET,
    ChangedSecrets,
    Changes,
    SecretView,
)
from loggos.fleet.api.endpoints.workloads import FLEET_LIST
from loggos.fleet.fleet_file.application import DERIVED_CHARS_MAX, parse_application_name
from loggos.fleet.removal.views import Inventory, Item
from loggos.fleet.rules.outdated_secrets import OUTDATED_SECRET, Outdated, describe_outdated
from loggos.fleet.rules.secret_variables import as_variable, is_variable
from loggos.fleet.state.applications import prefix_of, scope_of
from loggos.security.sealing import VALUE_BYTES_MAX, Protection

ENV_FILE_BYTES_MAX: Final = 256 << 10  # all of its values go into one entry of the log
GENERATED_BYTES: Final = 32

secret_app = command_group("Manage the secrets that the fleet's tasks receive as variables, and as files in $LOGGOS_SECRETS.")

SecretName = Annotated[str, Argument(metavar="NAME", help="Name of the secret, and of its file in a task")]
AppOption = Annotated[str, Option("--app", "-a", metavar="APP", help="The application that has the secrets", show_default=False)]
_NOT_ENCRYPTED = (
    "this cluster has no key, so anyone who can read a node's data directory or a backup can read the secret. "
    "Secure the cluster, and then set it again"
)


def _read(file: Path | None, bytes_max: int) -> bytes:
    """Return the start of a file or of standard input, which is longer than `bytes_max` if the whole is."""
    from loggos.fleet.code.secret_files import remember_secret_file

    remember_secret_file(file)
    if file is None:
        return sys.stdin.buffer.read(bytes_max + 1)
    try:
        with file.open("rb") as source:
            return source.read(bytes_max + 1)
    except OSError as error:
        raise ConfigError(f"cannot read {file}: {error.strerror}: check the path and its permissions") from None


def _read_value(name: str, file: Path | None) -> bytes:
    """Return the value from a file, a pipe or a prompt. Only a prompt's line end is removed."""
    if file is None and sys.stdin.isatty():
        value = getpass.getpass(f"Value of {escape_controls(name)} (not shown): ").encode()
    else:
        value = _read(file, VALUE_BYTES_MAX)
    if not value:
        raise ConfigError("the value is empty: type it, pipe it in, or name a file with --file")
    if len(value) > VALUE_BYTES_MAX:
        raise ConfigError(f"the value is larger than {VALUE_BYTES_MAX:,} bytes: store large data with `loggos fs put`")
    return value


@secret_app.command("set")
def set_secret(
    options: ChangeOptions,
    name: SecretName,
    file: Annotated[Path | None, Option(metavar="FILE", help="Read the value from this file [default: standard input]")] = None,
    generate: Annotated[bool, Option("--generate", help="Use 64 random hexadecimal digits")] = False,
    app: AppOption = "",
    replace: Annotated[bool, Option("--replace", help="Overwrite a generated value, or displace what `uses` supplies")] = False,
    discard_data: DiscardOption = False,
) -> None:
    """Set a secret, and update the services that receive it, in a rollout.

    The value is stored byte for byte, and no command shows it again. On a terminal it is asked for. With --app, it is a
    variable of the application's workloads. This waits for the update, and exits with 1 if the old value stays in use.

    Example: loggos secret set STRIPE_KEY --app notes

    Example: loggos secret set database --file password.txt
    """
    if "=" in name:
        raise ConfigError("a value on the command line is visible to others: give only the name, and type or pipe in the value")
    if generate and file is not None:
        raise ConfigError("--generate contradicts --file: keep one of them")
    value = secrets.token_hex(GENERATED_BYTES).encode() if generate else _read_value(name, file)
    if app:
        if not is_variable(name) or as_variable(value) is None:
            warn(f"a variable cannot have this {'value' if is_variable(name) else 'name'}: read the file $LOGGOS_SECRETS/{name}")
        _change(options, Changes(app, values={name: value}, may_replace=replace, may_displace=replace, may_discard=discard_data))
        return
    with fleet_client(options.cluster) as api:
        request = SECRET_SET(name=name, value=value, may_replace=replace, may_displace=replace, may_discard=discard_data)
        secret = api.send_through_election(request, is_repeatable=False)
        if secret["protection"] == Protection.NONE:
            warn(_NOT_ENCRYPTED)
        updates = f" Updating {', '.join(secret['workloads'])}." if secret["workloads"] else ""
        said = escape_controls(f"Set the secret {name} to version {secret['version']}.{updates}")
        print(json.dumps(secret) if options.as_json else said, flush=True)
        if options.detach or not secret["workloads"]:
            return
        application = find_application(api, prefix_of(scope_of(name)))  # for a name like "shop.KEY"
        if application and application.state not in ("stopping", "stopped", "removing"):
            require_done(*await_release(api, application.name, application.latest.number, options.timeout_s, options.as_json))
        else:
            _await_receivers(api, secret["workloads"], options)


def _await_receivers(api: FleetClient, names: Sequence[str], options: ChangeOptions) -> None:
    """Wait for the services outside applications to roll out a changed secret. Raises CommandError if one does not."""
    receivers = api.send(FLEET_LIST(names=tuple(names)), retry_s=OUTAGE_S).workloads
    running = (each for each in receivers if each.kind == "service" and each.state not in ("stopping", "stopped"))
    revisions = {each.name: each.revision for each in running}
    statuses = await_rollout(api, revisions, options.timeout_s, options.as_json)
    for finding in (each for status in statuses for each in status.findings if each.kind == OUTDATED_SECRET):
        warn(f"{finding.what} {finding.advice}")
    require_success(statuses, revisions)


@secret_app.command("import")
def import_secrets(
    options: ChangeOptions,
    file: Annotated[Path, Argument(metavar="FILE", help="A .env file, or - for standard input", allow_dash=True)],
    app: AppOption,
    replace: Annotated[bool, Option("--replace", help="Overwrite generated values, which may have no other copy")] = False,
    discard_data: DiscardOption = False,
) -> None:
    """Set an application's secrets from a .env file, in one release.

    If a line is wrong, nothing is set. Secrets that the file does not name stay as they are. A variable that a database, a
    bucket or a volume of the application supplies is left out.

    Example: loggos secret import .env --app notes
    """
    from loggos.fleet.secrets.env_file import parse_env_file

    is_piped = str(file) == "-"
    source = "standard input" if is_piped else str(file)
    raw = _read(None if is_piped else file, ENV_FILE_BYTES_MAX)
    if len(raw) > ENV_FILE_BYTES_MAX:
        raise ConfigError(f"{source} is larger than {ENV_FILE_BYTES_MAX >> 10} KiB: import it in parts")
    read = parse_env_file(raw, source)
    for note in read.notes:
        warn(note)
    values = {name: value.encode() for name, value in read.values.items()}
    _change(options, Changes(app, values=values, may_replace=replace, may_discard=discard_data))


def _change(options: ChangeOptions, changes: Changes) -> None:
    """Change an application's secrets, and follow the release unless detached."""
    app = changes.application
    parse_application_name(app, DERIVED_CHARS_MAX)
    with fleet_client(options.cluster) as api:
        result = api.send_through_election(SECRET_CHANGE.request(changes), is_repeatable=False)
        if any(each["protection"] == Protection.NONE for each in result["secrets"]):
            warn(_NOT_ENCRYPTED)
        for name, supplier in result.get("supplied", {}).items():
            warn(f"{name} was left out, because it comes from {supplier}, which the secret would displace")
        for name in result.get("withheld", ()):
            warn(f"{name} is still withheld where the fleet file supplies it: name it in that workload's `secrets`, and apply")
        for name in result["also_in_env"]:
            warn(f"the secret {name} takes precedence over the value in the fleet file's env: remove that")
        if not options.as_json:
            _print_changes(app, result)
        number = result["release"]
        outcome = await_release(api, app, number, options.timeout_s, options.as_json) if number and not options.detach else None
    if options.as_json:
        text.print_json(result)
    if outcome is not None:
        require_done(*outcome)


def _confirm_removal(cluster: ClusterChoice, name: str) -> None:
    """Ask, unless there is no such secret, which the removal itself reports."""
    with fleet_client(cluster) as api:
        found = [each for each in api.send(SECRET_LIST())["secrets"] if each["name"] == name]
    for secret in found:
        goes = Item("secret", name, note="no command can show its value")
        stays = tuple(Item("workload", each, note="it receives the secret at present") for each in secret["workloads"])
        confirm(*inventory_lines(Inventory((goes,), stays)))


def _print_changes(app: str, result: ChangedSecrets) -> None:
    changed = sorted(each["name"] for each in result["secrets"])
    for label, names in (("Set", changed), ("Removed", result["removed"]), ("Unchanged:", result["unchanged"])):
        if names:
            print(text.wrapped(f"{label} {', '.join(name.removeprefix(prefix_of(app)) for name in names)}.", "", "  "))
    if result["release"]:
        print(f"This is release {result['release']} of {app}.", flush=True)
    elif result["is_stopped"]:
        print(f"{app} is stopped. It gets its secrets with `loggos fleet start {app}` or its next `loggos fleet apply`.")
    elif not result["is_deployed"]:
        print(f"There is no application {app} yet. It gets its secrets with its first `loggos fleet apply`.")


def _row(secret: SecretView, app: str) -> tuple[str, ...]:
    when = f"{datetime.fromtimestamp(secret['wall_ms'] / 1000, UTC):%Y-%m-%d %H:%M} UTC"
    name = secret["name"].removeprefix(prefix_of(app))
    return name, str(secret["version"]), when, secret["user"], secret["protection"], " ".join(secret["workloads"])


@secret_app.command()
def ls(app: AppOption = "", cluster: ClusterOption = DEFAULT_CHOICE, as_json: JsonOption = False) -> None:
    """List the secrets, without their values.

    Example: loggos secret ls
    """
    with fleet_client(cluster) as api:
        listing = api.send(SECRET_LIST())
    listing["secrets"] = [each for each in listing["secrets"] if each["name"].startswith(prefix_of(app))]
    listing["outdated"] = [each for each in listing.get("outdated", ()) if each["secret"].startswith(prefix_of(app))]
    if as_json:
        print(json.dumps(listing))
        return
    show("secrets", ("name", "version", "set", "by", "protection", "used by"), [_row(each, app) for each in listing["secrets"]])
    if outdated := [Outdated(**each) for each in listing["outdated"]]:
        print("", text.wrapped(f"{describe_outdated(outdated, app)} See `loggos fleet why {outdated[0].workload}`."), sep="\n")
    if any(each["protection"] == Protection.KEY_MISSING for each in listing["secrets"]):
        warn("no task can start with a secret whose key is missing: set it again with `loggos secret set`")


@secret_app.command()
def rm(
    options: ChangeOptions, name: SecretName, app: AppOption = "", discard_data: DiscardOption = False, yes: YesOption = False
) -> None:
    """Remove a secret that no workload lists.

    With --app, this waits for the release that takes the variable away. It asks first, and needs --yes without a terminal.

    Example: loggos secret rm database
    """
    if not yes:
        _confirm_removal(options.cluster, prefix_of(app) + name if app else name)
    if app:
        _change(options, Changes(app, removed=(name,), may_discard=discard_data))
        return
    with fleet_client(options.cluster) as api:
        removed = api.send_through_election(SECRET_REMOVE(name=name, may_discard=discard_data), is_repeatable=False)
    print(json.dumps(removed) if options.as_json else escape_controls(f"Removed the secret {name}."))
