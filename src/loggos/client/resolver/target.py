"""Chooses the cluster that a client uses. The first `Source` that names one supplies the addresses.

The context and this machine's node are *implied*: the caller has not mentioned them. Each supplies addresses and credentials
together or not at all, so an address that the caller gives never gets their credentials (docs/decisions/machines.md).
"""

from __future__ import annotations

import os
from enum import Enum
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from loggos.base.errors import ConfigError
from loggos.client.files.credentials import ProfileArgument, ProfileFile, choose_profile
from loggos.client.resolver.contexts import read_contexts
from loggos.security.node_directory import DIRECTORY_VARIABLE, own_node_directory, read_node

if TYPE_CHECKING:
    from loggos.security.profile import Profile

DEFAULT_CLUSTER: Final = "127.0.0.1:2181"
CLUSTER_VARIABLE: Final = "LOGGOS_CLUSTER"


class Source(Enum):
    """What has chosen a cluster, in the order of precedence. The values are for messages."""

    ARGUMENT = "the given address"
    VARIABLE = f"${CLUSTER_VARIABLE}"
    PROFILE = "the profile"
    CONTEXT = "the current context"
    NODE = "this machine's node in"
    DEFAULT = "the default address"


class Target(NamedTuple):
    """A chosen cluster. `name` is that of the context, or the path of the profile or of the node's configuration directory."""

    hosts: str = DEFAULT_CLUSTER
    source: Source = Source.DEFAULT
    credentials: ProfileFile | Profile | None = None
    name: str = ""

    @property
    def profile(self) -> Profile | None:
        """The user, secret and CA, or None for a cluster without users."""
        return self.credentials.profile if isinstance(self.credentials, ProfileFile) else self.credentials

    @property
    def profile_path(self) -> str:
        """The path from which another process can load the credentials, or ""."""
        return self.credentials.path if isinstance(self.credentials, ProfileFile) else ""

    @property
    def is_implied(self) -> bool:
        """Whether the cluster is that of the current context or of this machine's node."""
        return self.source in (Source.CONTEXT, Source.NODE)

    @property
    def origin(self) -> str:
        """Where the choice came from, such as "the current context staging"."""
        return f"{self.source.value} {self.name}".rstrip()

    def check_other_server(self) -> None:
        """Raise ConfigError if a further server that the caller has named would get implied credentials."""
        if self.is_implied and self.credentials:
            why = f"another server is named, which must not get the credentials of {self.origin}"
            raise ConfigError(f"{why}: name the cluster with --profile or profile=")

    def explain(self, error: Exception) -> None:
        """Add the cluster and the origin of its choice to an error's message, unless that has the address that was passed."""
        if self.source is not Source.ARGUMENT or self.hosts.partition(",")[0].partition("/")[0] not in str(error):
            error.args = (f"{error} (cluster {self.hosts}, from {self.origin})",)


def is_under_test() -> bool:
    """Return whether pytest runs this process or an ancestor."""
    return "PYTEST_VERSION" in os.environ or "PYTEST_CURRENT_TEST" in os.environ


def resolve(hosts: str | None, profile: ProfileArgument, *, may_imply: bool, prefers_profile: bool = False) -> Target:
    """Return the cluster for a caller's arguments. Raises ConfigError if a profile or the contexts cannot be read.

    Without `may_imply`, neither the context nor this machine's node is considered. `prefers_profile` ranks a profile's addresses
    above $LOGGOS_CLUSTER, for the callers that were released without that variable.
    """
    given = Target(credentials=choose_profile(profile))
    if hosts is not None:
        return given._replace(hosts=hosts, source=Source.ARGUMENT)
    of_profile = ",".join(given.profile.cluster) if given.profile else ""
    variable = os.environ.get(CLUSTER_VARIABLE)
    if variable and not (prefers_profile and of_profile):
        return given._replace(hosts=variable, source=Source.VARIABLE)
    if given.profile:
        return given._replace(hosts=of_profile or DEFAULT_CLUSTER, source=Source.PROFILE, name=given.profile_path)
    if not may_imply or profile is False or os.environ.get("LOGGOS_TASK"):
        return given
    return current_context() or _own_node() or given


def current_context() -> Target | None:
    """Return the cluster of the current context, if there is one. Raises ConfigError if it is unusable."""
    if is_under_test():  # A test that forgets its fixture must not write to the developer's production cluster.
        return None
    name, contexts = read_contexts()
    if not name:
        return None
    context = contexts[name]
    try:
        target = resolve(context.cluster or None, context.profile or False, may_imply=False)
    except ConfigError as error:
        raise ConfigError(f"the current context {name} is unusable: {error}, or switch with `loggos context use`") from None
    return target._replace(source=Source.CONTEXT, name=name)


def _own_node() -> Target | None:
    is_named = bool(os.environ.get(DIRECTORY_VARIABLE))
    try:
        directory = own_node_directory()
        if directory is None:
            return None
        from loggos.client.resolver.listeners import serves_zookeeper  # It imports `ssl`, which most local commands do not need.

        target = node_target(directory)
        # What is meant for a `loggos up` beside the node must not reach the node's cluster, with an administrator's rights.
        if is_named or target.hosts == DEFAULT_CLUSTER or not serves_zookeeper(DEFAULT_CLUSTER):
            return target
    except ConfigError:  # Another user's node or a damaged one must not block `loggos restore`, or a `loggos up`.
        if is_named:
            raise
    return None


def node_target(directory: Path) -> Target:
    """Return the cluster of the node with this configuration directory, with that node's credentials. Raises ConfigError."""
    node = read_node(directory)
    return Target(node.address, Source.NODE, choose_profile(directory if node.secrets else False), str(directory))
