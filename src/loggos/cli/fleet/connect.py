"""How a command reaches the fleet. Give it the parameter `cluster: ClusterOption = DEFAULT_CLUSTER`, which brings --profile."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

from typer import Argument

from loggos.cli.framework import current_profile, names_cluster

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient
    from loggos.security.profile import Profile

NameArgument = Annotated[str, Argument(metavar="NAME", help="A service or task")]


def fleet_client(cluster: str) -> FleetClient:
    """Return a client of the fleet that --cluster or the profile names, or else of the one to which this machine belongs."""
    from loggos.client.fleet.api import FleetClient

    profile = current_profile()
    if profile is None and not names_cluster(cluster):
        cluster, profile = _own_node() or (cluster, None)
    return FleetClient(cluster, profile)


def _own_node() -> tuple[str, Profile | None] | None:
    """Return the ZooKeeper address of the node that is configured on this machine, and its credentials if it is secured."""
    from loggos.cli.admin_options import own_node_directory

    directory = own_node_directory()
    if directory is None:
        return None
    from loggos.app.services.registry import sections
    from loggos.cli.node_files import NodeFiles
    from loggos.cli.node_settings import as_seen_locally
    from loggos.client.admin_api import node_profile
    from loggos.node.config import load
    from loggos.security.secrets_directory import SecretsDirectory

    config = as_seen_locally(load(NodeFiles.locate(None, directory).config, sections=sections()))
    address = config.address_of(config.ports.zookeeper)
    if not config.security.is_enabled:
        return address, None
    consoles = [config.console_address] if config.console_address else []
    return address, node_profile(SecretsDirectory(config.security.secrets), [address], consoles)
