"""Checks that an address speaks the expected protocol before a command uses it.

Client libraries retry for a long time, which suits an application but hides a mistyped port from a person. A probe is one small
request. If the response is not the expected one, further probes find out which protocol the port does speak.
"""

from __future__ import annotations

import re
import ssl
import struct
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from loggos.base.addresses import join_address
from loggos.base.errors import ConfigError
from loggos.cli.exit_codes import CommandError, Situation
from loggos.client.resolver.listeners import (
    ZOOKEEPER_PORT,
    WrongSecretError,
    connect,
    is_zookeeper,
    parse_settings,
    read_listeners,
    split_cluster,
    split_endpoint,
)
from loggos.client.resolver.target import DEFAULT_CLUSTER
from loggos.security.node_directory import SYSTEM_DIRECTORY
from loggos.security.tls_errors import NEEDS_PROFILE, TLS_ALERT, describe_connect_error, describe_tls_failure

if TYPE_CHECKING:
    from loggos.security.profile import Profile

# Every address first gets a short time, so that one hung node delays a command only briefly. Silent ones then get a longer one.
QUICK_TIMEOUT_S: Final = 0.5
PATIENT_TIMEOUT_S: Final = 5.0
NOT_SERVING: Final = "not currently serving requests"  # the response of Loggos and Apache ZooKeeper without a leader
_SERVICES: Final = {"kafka": ("Kafka", "streams"), "webhdfs": ("WebHDFS", "files")}  # protocol, and configuration section
_RESPONSE_BYTES: Final = 4096
_CORRELATION_ID: Final = b"prob"


class Protocol(NamedTuple):
    """How to recognise a wire protocol on a port: a harmless request, and a test for the first bytes of the response."""

    name: str
    default_port: int
    request: bytes
    matches: Callable[[bytes], bool]


ZOOKEEPER: Final = Protocol("ZooKeeper", ZOOKEEPER_PORT, b"conf", is_zookeeper)
_API_VERSIONS: Final = struct.pack(">ihh4sh", 10, 18, 0, _CORRELATION_ID, 0)  # version 0, with an empty client id
KAFKA: Final = Protocol("Kafka", 9092, _API_VERSIONS, lambda response: response[4:8] == _CORRELATION_ID)
HTTP: Final = Protocol("HTTP", 80, b"OPTIONS / HTTP/1.0\r\n\r\n", lambda response: response.startswith(b"HTTP/"))


class Failure(NamedTuple):
    """Why an address did not respond in the expected protocol. `is_timeout` means that a longer wait might still succeed."""

    reason: str
    situation: Situation = Situation.NO_CLUSTER
    is_timeout: bool = False


class UnreachableError(CommandError):
    """None of the addresses responds in the expected protocol. `failures` has the reason for each."""

    def __init__(self, failures: dict[str, Failure], profile: Profile | None, protocol: Protocol, option: str) -> None:
        found = [failure.situation for failure in failures.values()]
        situation = next((each for each in (Situation.NOT_ADMITTED, Situation.WRONG_PORT) if each in found), Situation.NO_CLUSTER)
        reason = "; ".join(dict.fromkeys(failure.reason for failure in failures.values()))
        fields = {"address": ",".join(failures), "reason": reason, "option": option, "protocol": protocol.name}
        message = situation.template.format(**fields)
        if situation is Situation.NO_CLUSTER and (advice := _advice_on_a_node(fields["address"], profile)):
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


def parse_cluster(cluster: str) -> list[str]:
    """Return each "host:port" of a --cluster value, without its chroot. Raises ConfigError if it is empty or invalid."""
    if not cluster.partition("/")[0].strip(", "):
        raise ConfigError(f"--cluster names no address: write for example {DEFAULT_CLUSTER}")
    return [join_address(host, port) for host, port in split_cluster(cluster)]


def _exchange(endpoint: tuple[str, int], profile: Profile | None, protocol: Protocol, timeout_s: float) -> bytes:
    """Send the protocol's test request and return the start of the response, or b"" if the server hangs up. Raises OSError."""
    with connect(*endpoint, profile, timeout_s, timeout_s) as connection:
        try:
            connection.sendall(protocol.request)
            response = connection.recv(_RESPONSE_BYTES)
            while 0 < len(response) < 8 and (more := connection.recv(_RESPONSE_BYTES)):
                response += more
        except ConnectionError:
            return b""
    return response


def _identify(endpoint: tuple[str, int], profile: Profile | None, expected: Protocol, timeout_s: float) -> Protocol | None:
    for protocol in (HTTP, KAFKA, ZOOKEEPER):
        try:
            if protocol is not expected and protocol.matches(_exchange(endpoint, profile, protocol, timeout_s)):
                return protocol
        except OSError:
            continue
    return None


def probe(address: str, profile: Profile | None, protocol: Protocol, timeout_s: float) -> Failure | None:
    """Return None if the address responds in the protocol within `timeout_s`, and otherwise the reason."""
    endpoint = split_endpoint(address.rpartition("://")[2].partition("/")[0], protocol.default_port)
    try:
        response = _exchange(endpoint, profile, protocol, timeout_s)
        if protocol.matches(response):
            return None
        if response.startswith(TLS_ALERT):
            return Failure(NEEDS_PROFILE, Situation.NOT_ADMITTED)
        failure = Failure(f"the port does not speak the {protocol.name} protocol", Situation.WRONG_PORT)
    except TimeoutError:
        failure = Failure(f"no response within {timeout_s:g} s", is_timeout=True)
    except (ssl.SSLError, ConnectionResetError, BrokenPipeError) as error:  # a port without TLS may hang up on the handshake
        return Failure(describe_tls_failure(error), Situation.NOT_ADMITTED)
    except OSError as error:
        return Failure(describe_connect_error(error))
    actual = _identify(endpoint, profile, protocol, min(timeout_s, QUICK_TIMEOUT_S))
    if actual is None:
        return failure
    return Failure(f"the port speaks {actual.name}, not {protocol.name}", Situation.WRONG_PORT)


def _require(addresses: str, profile: Profile | None, protocol: Protocol, option: str) -> None:
    pending = [address.strip() for address in addresses.split(",") if address.strip()]
    if not pending:
        raise ConfigError(f"{option} names no address: write for example 127.0.0.1:{protocol.default_port}")
    failures: dict[str, Failure] = {}
    for timeout_s in (QUICK_TIMEOUT_S, PATIENT_TIMEOUT_S):
        for address in pending:
            failure = probe(address, profile, protocol, timeout_s)
            if failure is None:
                return
            failures[address] = failure
        pending = [address for address in pending if failures[address].is_timeout]
    raise UnreachableError(failures, profile, protocol, option)


def require_cluster(cluster: str, profile: Profile | None) -> None:
    """Raise UnreachableError unless one address of "HOST:PORT[,…][/CHROOT]" speaks the ZooKeeper protocol."""
    _require(cluster if "://" in cluster else cluster.partition("/")[0], profile, ZOOKEEPER, "--cluster")


def node_configuration(address: str, profile: Profile | None, timeout_s: float) -> dict[str, str]:
    """Return a node's settings, or none if it is unreachable or has no leader. Raises CommandError if it rejects the secret."""
    return parse_settings(_read_configuration(address, profile, timeout_s))


def _read_configuration(address: str, profile: Profile | None, timeout_s: float) -> str:
    response_s = max(timeout_s, PATIENT_TIMEOUT_S) if profile else timeout_s  # a rejection is delayed
    try:
        return read_listeners(*split_endpoint(address), profile, timeout_s, response_s)
    except WrongSecretError as error:
        raise Situation.NOT_ADMITTED.error(address=address, reason=error.strerror) from None
    except OSError:
        return ""


def require_sign_in(cluster: str, profile: Profile | None) -> None:
    """Like `require_cluster`, but with a profile also raise CommandError if the cluster rejects its secret."""
    require_cluster(cluster, profile)
    for address in parse_cluster(cluster) if profile else ():
        if node_configuration(address, profile, QUICK_TIMEOUT_S):
            return


def require_service(cluster: str, profile: Profile | None, service: str) -> list[str]:
    """Return the address of "kafka" or "webhdfs" on each node that responds. Raises CommandError with why there is none."""
    require_cluster(cluster, profile)
    responses = [_read_configuration(address, profile, PATIENT_TIMEOUT_S) for address in parse_cluster(cluster)]
    serving = [parse_settings(response) for response in responses if response and NOT_SERVING not in response]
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
