"""Ends a command early, with advice and an exit code, if probes find that its cluster cannot serve it."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from loggos.base.errors import ConfigError
from loggos.cli.exit_codes import CommandError, Situation
from loggos.client.resolver.probe import (
    KAFKA,
    QUICK_TIMEOUT_S,
    ZOOKEEPER,
    Cause,
    Failure,
    Protocol,
    node_configuration,
    parse_cluster,
    probe_until_one_responds,
    serving_configurations,
)
from loggos.client.resolver.target import DEFAULT_CLUSTER
from loggos.security.node_directory import SYSTEM_DIRECTORY

if TYPE_CHECKING:
    from loggos.security.profile import Profile

_SITUATIONS: Final = {  # by precedence
    Cause.NOT_ADMITTED: Situation.NOT_ADMITTED,
    Cause.WRONG_PORT: Situation.WRONG_PORT,
    Cause.NO_SSH: Situation.NO_SSH,
}
_SERVICES: Final = {"kafka": ("Kafka", "streams"), "webhdfs": ("WebHDFS", "files")}  # protocol, and configuration section


class UnreachableError(CommandError):
    """None of the addresses responds in the expected protocol. `failures` has the reason for each."""

    def __init__(self, failures: dict[str, Failure], profile: Profile | None, protocol: Protocol, option: str) -> None:
        found = [failure.cause for failure in failures.values()]
        situation = next((each for cause, each in _SITUATIONS.items() if cause in found), Situation.NO_CLUSTER)
        reason = "; ".join(dict.fromkeys(failure.reason for failure in failures.values()))
        fields = {"address": ",".join(failures), "reason": reason, "option": option, "protocol": protocol.name}
        message = situation.template.format(**fields)
        advice = _advice_on_a_node(fields["address"], profile) if situation is Situation.NO_CLUSTER else ""
        if advice:
            message = f"cannot connect to {fields['address']}: {reason}. {advice}"
        if situation is Situation.NOT_ADMITTED and protocol.name == KAFKA.name:
            message += f". For another Kafka, give its TLS and SASL settings with {option}-config"
        super().__init__(situation, message)
        self.failures = failures


def _advice_on_a_node(address: str, profile: Profile | None) -> str:
    """Return what to do if root has set up a node on this machine, where `loggos up` would be bad advice, and otherwise ""."""
    if not SYSTEM_DIRECTORY.is_dir():
        return ""
    if address == DEFAULT_CLUSTER and profile is None:
        return "This machine has a node: name a profile with --profile or LOGGOS_PROFILE, or check it with `sudo loggos status`"
    return "Check the address, and that its node runs; `systemctl status loggos` shows a node that is installed"


def _require(addresses: str, profile: Profile | None, protocol: Protocol, option: str) -> None:
    listed = [address.strip() for address in addresses.split(",") if address.strip()]
    if not listed:
        raise ConfigError(f"{option} names no address: write for example 127.0.0.1:{protocol.default_port}")
    if failures := probe_until_one_responds(listed, profile, protocol):
        raise UnreachableError(failures, profile, protocol, option)


def require_cluster(cluster: str, profile: Profile | None) -> None:
    """Raise UnreachableError unless one address of "HOST:PORT[,…][/CHROOT]" speaks the ZooKeeper protocol."""
    _require(cluster if "://" in cluster else cluster.partition("/")[0], profile, ZOOKEEPER, "--cluster")


def require_sign_in(cluster: str, profile: Profile | None) -> None:
    """Like `require_cluster`, but with a profile also raise SignInError if the cluster rejects its secret."""
    require_cluster(cluster, profile)
    for address in parse_cluster(cluster) if profile else ():
        if node_configuration(address, profile, QUICK_TIMEOUT_S):
            return


def require_service(cluster: str, profile: Profile | None, service: str) -> list[str]:
    """Return the address of "kafka" or "webhdfs" on each node that responds. Raises CommandError with why there is none."""
    require_cluster(cluster, profile)
    serving = serving_configurations(cluster, profile)
    if not serving:
        raise Situation.NO_LEADER.error(address=cluster)
    if addresses := [node[service] for node in serving if service in node]:
        return addresses
    protocol, section = _SERVICES[service]
    raise Situation.NO_SERVICE.error(address=cluster, protocol=protocol, section=section)


def require_brokers(servers: str, profile: Profile | None, option: str = "--kafka") -> str:
    """Return "HOST:PORT[,…]" without Kafka's PLAINTEXT:// prefixes. Raises UnreachableError unless one address speaks Kafka."""
    servers = re.sub("(?i)plaintext://", "", servers)
    _require(servers, profile, KAFKA, option)
    return servers
