"""`loggos secret`: set, list and remove the secrets that the fleet's tasks receive as files."""

from __future__ import annotations

import getpass
import json
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

from typer import Argument, Option

from loggos.base.errors import ConfigError
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import warn
from loggos.cli.fleet.connect import fleet_client
from loggos.cli.framework import DEFAULT_CLUSTER, ClusterOption, JsonOption, command_group
from loggos.cli.tables import show
from loggos.fleet.secrets.sealing import VALUE_BYTES_MAX, Protection

secret_app = command_group("Manage the secrets that the fleet's tasks receive as files in $LOGGOS_SECRETS.")

SecretName = Annotated[str, Argument(metavar="NAME", help="Name of the secret, and of its file in a task")]
_NOT_ENCRYPTED = (
    "this cluster has no key, so anyone who can read a node's data directory or a backup can read the secret. "
    "Secure the cluster, and then set it again"
)


def _read_value(name: str, file: Path | None) -> bytes:
    """Return the value from a file, a pipe or a prompt. Only a prompt's line end is removed."""
    if file is None and sys.stdin.isatty():
        value = getpass.getpass(f"Value of {escape_controls(name)} (not shown): ").encode()
    elif file is None:
        value = sys.stdin.buffer.read(VALUE_BYTES_MAX + 1)
    else:
        try:
            with file.open("rb") as source:
                value = source.read(VALUE_BYTES_MAX + 1)
        except OSError as error:
            raise ConfigError(f"cannot read {file}: {error.strerror}: check the path and its permissions") from None
    if not value:
        raise ConfigError("the value is empty: type it, pipe it in, or name a file with --file")
    if len(value) > VALUE_BYTES_MAX:
        raise ConfigError(f"the value is larger than {VALUE_BYTES_MAX:,} bytes: store large data with `loggos fs put`")
    return value


@secret_app.command("set")
def set_secret(
    name: SecretName,
    file: Annotated[Path | None, Option(metavar="FILE", help="Read the value from this file [default: standard input]")] = None,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """Set a secret, and update the services that receive it, one replica at a time.

    The value is stored byte for byte, and no command shows it again. On a terminal it is asked for.

    Example: loggos secret set database --file password.txt
    """
    value = _read_value(name, file)
    with fleet_client(cluster) as api:
        secret = api.call_through_election("secret.set", is_repeatable=False, name=name, value=value)
    if secret["protection"] == Protection.NONE:
        warn(_NOT_ENCRYPTED)
    if as_json:
        print(json.dumps(secret))
        return
    updates = f" Updating {', '.join(secret['workloads'])}: see `loggos fleet ls`." if secret["workloads"] else ""
    print(escape_controls(f"Set the secret {name} to version {secret['version']}.{updates}"))


def _row(secret: dict[str, Any]) -> tuple[str, ...]:
    when = f"{datetime.fromtimestamp(secret['wall_ms'] / 1000, UTC):%Y-%m-%d %H:%M} UTC"
    return secret["name"], str(secret["version"]), when, secret["user"], secret["protection"], " ".join(secret["workloads"])


@secret_app.command()
def ls(cluster: ClusterOption = DEFAULT_CLUSTER, as_json: JsonOption = False) -> None:
    """List the secrets, without their values.

    Example: loggos secret ls
    """
    with fleet_client(cluster) as api:
        listing = api.call("secret.list")
    if as_json:
        print(json.dumps(listing))
        return
    show("secrets", ("name", "version", "set", "by", "protection", "used by"), [_row(each) for each in listing["secrets"]])
    if any(each["protection"] == Protection.KEY_MISSING for each in listing["secrets"]):
        warn("no task can start with a secret whose key is missing: set it again with `loggos secret set`")


@secret_app.command()
def rm(name: SecretName, cluster: ClusterOption = DEFAULT_CLUSTER, as_json: JsonOption = False) -> None:
    """Remove a secret that no workload receives.

    Example: loggos secret rm database
    """
    with fleet_client(cluster) as api:
        removed = api.call_through_election("secret.remove", is_repeatable=False, name=name)
    print(json.dumps(removed) if as_json else escape_controls(f"Removed the secret {name}."))
