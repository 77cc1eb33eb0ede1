"""The options with which a command finds the admin API and signs in to it."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from loggos.base.errors import ConfigError
from loggos.cli.exit_codes import Situation
from loggos.cli.framework import ADDRESSES, CommandLineCluster, GivenCluster, names_cluster
from loggos.cli.framework import ProfileOption as ProfileOption

if TYPE_CHECKING:
    from loggos.client.admin_api import AdminClient
    from loggos.security.profile import Profile

DEFAULT_CONSOLE: Final = "127.0.0.1:8080"
_DISCOVERY_TIMEOUT_S: Final = 5.0

ConsoleOption = Annotated[
    str, typer.Option("--console", metavar=ADDRESSES, help="Console address of any node [default: those of the profile]")
]
SecretsOption = Annotated[
    Path | None, typer.Option("--secrets", metavar="DIR", help="Sign in with a node's secrets directory instead of a profile")
]


def own_node_directory() -> Path | None:
    """Return the default configuration directory if a node is configured there, and otherwise None.

    Raises ConfigError if the system-wide directory exists but this user cannot read it.
    """
    from loggos.cli.node_files import SYSTEM_DIRECTORY, NodeFiles, default_directories

    files = NodeFiles(*default_directories())
    if files.is_configured:
        return files.directory
    if SYSTEM_DIRECTORY.is_dir() and not os.access(SYSTEM_DIRECTORY, os.R_OK):
        raise ConfigError(f"this user cannot read {SYSTEM_DIRECTORY}: use sudo, or name a profile with --profile")
    return None


def node_client(directory: Path, console: str = "", cluster: str = "") -> AdminClient:
    """Return an admin API client that signs in with the secrets of the node whose configuration is in `directory`.

    It connects to that node, unless `console` is set or the command line has `cluster`.
    """
    from loggos.app.services.registry import sections
    from loggos.cli.node_files import NodeFiles
    from loggos.cli.node_settings import as_seen_locally
    from loggos.node.config import load

    config = load(NodeFiles.locate(None, directory).config, sections=sections())
    secrets = Path(config.security.secrets) if config.security.is_enabled else None
    if not console and not isinstance(cluster, CommandLineCluster):
        console = as_seen_locally(config).console_address
        if not console:
            raise ConfigError(f"the node in {directory} has no console: set ports.console, or name another node with --console")
    return admin_client(None, console, secrets, cluster)


def _discover_consoles(cluster: str) -> list[str]:
    from loggos.base.addresses import join_address, split_address
    from loggos.cli.probe import require_cluster
    from loggos.cli.status import node_configuration, parse_cluster

    addresses = parse_cluster(cluster)
    require_cluster(",".join(addresses))
    ports = {address: node_configuration(address, _DISCOVERY_TIMEOUT_S).get("consolePort") for address in addresses}
    consoles = [join_address(split_address(address)[0], int(port)) for address, port in ports.items() if port]
    if not consoles:
        raise Situation.NO_LEADER.error(address=cluster)
    return consoles


def _discover_secured_consoles(cluster: str, profile: Profile) -> list[str]:
    """Return the consoles of the nodes with the ZooKeeper addresses `cluster`, which are asked as the user of `profile`."""
    import ssl

    from loggos.base.addresses import join_address
    from loggos.cli.status import parse_cluster
    from loggos.client.admin_api import describe_connect_error
    from loggos.client.listener_discovery import WrongSecretError, read_listeners
    from loggos.node.config import parse_address

    consoles: list[str] = []
    errors: list[OSError] = []
    addresses = parse_cluster(cluster)
    for host, port in map(parse_address, addresses):
        try:
            lines = read_listeners(host, port, profile, _DISCOVERY_TIMEOUT_S, _DISCOVERY_TIMEOUT_S).splitlines()
        except OSError as error:
            errors.append(error)
            continue
        consoles += [join_address(host, int(line.partition("=")[2])) for line in lines if line.startswith("consolePort=")]
    if len(errors) == len(addresses):
        is_rejected = any(isinstance(each, ssl.SSLError | WrongSecretError) for each in errors)
        situation = Situation.NOT_ADMITTED if is_rejected else Situation.NO_CLUSTER
        reason = "; ".join(dict.fromkeys(map(describe_connect_error, errors)))
        raise situation.error(address=cluster, reason=reason, option="--cluster")
    if not consoles:
        raise Situation.NO_LEADER.error(address=cluster)
    return consoles


def admin_client(
    profile: Path | None,
    console: str = "",
    secrets: Path | None = None,
    cluster: str = "",
    find_node: Callable[[], Path | None] = own_node_directory,
    find_consoles: Callable[[str], list[str]] = _discover_consoles,
) -> AdminClient:
    """Return a client of the admin API. `secrets` takes precedence over `profile`.

    If nothing names a cluster, the client uses this machine's node, whose configuration directory `find_node` returns. Otherwise
    a cluster without credentials must be unsecured, and `find_consoles` asks the ZooKeeper addresses `cluster` for its consoles.
    """
    from loggos.client.admin_api import AdminClient, node_profile
    from loggos.security.profile import load_profile
    from loggos.security.secrets_directory import SecretsDirectory

    is_unspecified = profile is None and secrets is None and not console and not names_cluster(cluster)
    if is_unspecified and (directory := find_node()) is not None:
        return node_client(directory)
    consoles = [address.strip() for address in console.split(",") if address.strip()]
    if secrets is not None:
        if not consoles and isinstance(cluster, GivenCluster):
            consoles = _discover_secured_consoles(cluster, node_profile(SecretsDirectory(secrets), (), ()))
        consoles = consoles or [DEFAULT_CONSOLE]
        return AdminClient(consoles, node_profile(SecretsDirectory(secrets), (), consoles))
    if profile is not None:
        loaded = load_profile(profile)
        if not consoles and isinstance(cluster, GivenCluster) and set(cluster.split(",")).isdisjoint(loaded.cluster):
            consoles = find_consoles(cluster)  # The command must not act on the profile's cluster in place of this one.
        return AdminClient(consoles or loaded.consoles, loaded)
    return AdminClient(consoles or find_consoles(cluster))


def secured_admin_client(
    profile: Path | None,
    console: str = "",
    secrets: Path | None = None,
    find_node: Callable[[], Path | None] = own_node_directory,
) -> AdminClient:
    """Return a client of the admin API for a command that exists only on a secured cluster."""
    if profile is None and secrets is None and (console or find_node() is None):
        raise ConfigError(
            "this command needs an administrator: name a profile with --profile or LOGGOS_PROFILE, or use --secrets"
        )
    api = admin_client(profile, console, secrets, find_node=find_node)
    if api.profile is None:
        raise ConfigError("this machine's node is not secured, so it has no users: see `loggos secure --help`, or use --profile")
    return api
