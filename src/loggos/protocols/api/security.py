"""The endpoints that show and enforce the cluster's security, rotate its CA, and return a client's rights and addresses."""

from types import NoneType
from typing import Final, NotRequired, TypedDict

import msgspec

from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import Right
from loggos.security.grants import Principal


class Step(Arguments, frozen=True):
    """The arguments of an admin API call that cannot be undone. With `force`, it may cut the fleet's tasks off.

    With `dry_run`, it only checks that it would not be refused for any other reason than those tasks.
    """

    dry_run: bool = False
    force: bool = False


class OutdatedTask(msgspec.Struct, frozen=True):
    """A task of the fleet that has no profile, or one that lacks a CA of the cluster."""

    task: int
    workload: str
    node: int
    is_batch: bool


class UnsecuredClient(msgspec.Struct, frozen=True):
    """An entry of a security report: how many connections from one client host lack TLS or authentication.

    `target` is the port of the connections without TLS, or the protocol of the anonymous ones.
    """

    host: str
    target: str
    problem: str
    connections: int


class NodeSecurity(TypedDict):
    """A node's security. `mode` is "off", "mixed" (TLS is optional), "enforced", or "down" if the node did not answer."""

    node: int
    mode: str
    authorities: tuple[str, ...]  # the fingerprints of the CAs that it trusts
    unsecured_clients: list[UnsecuredClient]
    outdated_tasks: NotRequired[list[OutdatedTask]]


class TrustedCertificates(TypedDict):
    """The certificates that clients must trust, as PEM."""

    ca: str


class NodeAddresses(TypedDict):
    """A node's host, and its ZooKeeper and admin addresses, which are "" if it has not been connected lately."""

    host: str
    zookeeper: str
    console: str


class ClientSettings(TrustedCertificates):
    """What a profile holds besides its user."""

    nodes: list[NodeAddresses]


class CallerRights(TypedDict):
    """The caller's roles and grants, and whether the node is in mixed mode or trusts several CAs."""

    principal: Principal
    is_mixed: bool
    is_rotating: bool


class DirectoryEntry(TypedDict):
    """A member, with its known addresses by protocol."""

    id: int
    is_connected: bool
    addresses: dict[str, str]


class KnownNodes(TypedDict):
    """The members as `node` knows them."""

    node: int
    has_leader: bool
    nodes: list[DirectoryEntry]


class Directory(KnownNodes):
    """The members as `node` knows them, and the caller's roles and grants."""

    principal: Principal


SECURITY_STATUS: Final = Endpoint("security/status", Right.ADMIN, Arguments, list[NodeSecurity], level=5)
SECURITY_RENEW_TASKS: Final = Endpoint("security/renew-tasks", Right.ADMIN, Arguments, list[OutdatedTask], level=6)
SECURITY_ENFORCE: Final = Endpoint("security/enforce", Right.ADMIN, Step, NoneType, level=5)
SECURITY_CLIENT_SETTINGS: Final = Endpoint("security/client-settings", Right.USER, Arguments, ClientSettings, level=5)
SECURITY_CALLER: Final = Endpoint("security/caller", Right.USER, Arguments, CallerRights, level=5)
SECURITY_DIRECTORY: Final = Endpoint("security/directory", Right.USER, Arguments, Directory, level=5)
SECURITY_LISTENERS: Final = Endpoint("security/listeners", Right.USER, Arguments, dict[str, int], level=5)
SECURITY_START_ROTATION: Final = Endpoint("security/start-rotation", Right.ADMIN, Arguments, TrustedCertificates, level=5)
SECURITY_FINISH_ROTATION: Final = Endpoint("security/finish-rotation", Right.ADMIN, Step, TrustedCertificates, level=5)
