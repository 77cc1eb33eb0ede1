"""A blocking client of the API that the fleet's agents serve. Any agent serves every call."""

from __future__ import annotations

import errno
import http.client
import select
import ssl
import time
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final, Self

import msgspec

from loggos.base.addresses import join_address
from loggos.base.task_identity import task_submit_token
from loggos.client.admin_api import (
    CALL_TIMEOUT_S,
    CONNECT_TIMEOUT_S,
    NOT_READY,
    OUTCOME_UNKNOWN,
    AdminError,
    describe_failures,
    open_connection,
    post,
)
from loggos.client.errors import ConnectError, OutcomeUnknown
from loggos.client.fleet.discovery import find_agent, split_cluster
from loggos.client.listener_discovery import WrongSecretError
from loggos.security.basic_auth import format_basic
from loggos.security.fleet_token import read_token
from loggos.security.tls_errors import describe_tls_failure

if TYPE_CHECKING:
    from loggos.security.profile import Profile

IDLE_S_MAX: Final = 5.0  # half of the time after which an agent closes an idle connection
RETRY_PAUSE_S: Final = 0.25
ELECTION_S: Final = 10.0  # enough for several elections; a cluster that needs longer has probably lost its quorum


class FleetClient:
    """A client of the fleet, for one thread at a time. It keeps one connection, and moves to another agent when that fails.

    `cluster` has the ZooKeeper addresses of any nodes, or is empty for those of `profile`. `agents` are addresses of agents, if
    some are known. With a profile the client uses TLS and signs in. Without, it uses the node's token if it can read it (F11).
    """

    idle_s_max = IDLE_S_MAX

    def __init__(self, cluster: str = "", profile: Profile | None = None, *, agents: Sequence[str] = ()) -> None:
        self.cluster = cluster or ",".join(profile.cluster if profile is not None else ())
        self.profile = profile
        self.agents = list(agents)  # in the order in which they are tried
        self.has_connected = False  # until then, no call has had an effect
        self.has_found_node = False  # that serves the fleet, or may once it has a leader
        self._nodes = split_cluster(self.cluster) if self.cluster or not agents else []
        self._context = profile.ssl_context() if profile is not None else None
        self._connection: http.client.HTTPConnection | None = None
        self._credentials = ""
        self._idle_since_s = 0.0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def copy(self) -> FleetClient:
        """Return a client of the same fleet with a connection of its own, for another thread."""
        return FleetClient(self.cluster, self.profile, agents=self.agents)

    def close(self) -> None:
        """Close the connection. The next call opens another."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def call(self, route: str, /, *, timeout_s: float = CALL_TIMEOUT_S, retry_s: float = 0.0, **arguments: object) -> Any:
        """Call `route`, and return its decoded JSON, or `bytes` for a binary response.

        Raises AdminError if the call is rejected, ConnectError if no agent can serve it, and OutcomeUnknown if the connection is
        lost after the call was sent. A call that may safely be repeated can set `retry_s`: it is then repeated after the last two
        errors, until that long after the first.
        """
        body = msgspec.json.encode(arguments)
        deadline_s = None
        while True:
            try:
                return self._call_any(route, body, timeout_s)
            except (ConnectError, OutcomeUnknown):
                deadline_s = deadline_s or time.monotonic() + retry_s
                if time.monotonic() >= deadline_s:
                    raise
            time.sleep(RETRY_PAUSE_S)

    def call_through_election(self, route: str, /, *, is_repeatable: bool = True, **arguments: object) -> Any:
        """Call `route`, and repeat that for up to ELECTION_S while the cluster has no leader. If no node runs, fail at once.

        A call whose outcome is unknown is repeated only if it `is_repeatable`. This raises the same errors as `call`.
        """
        body = msgspec.json.encode(arguments)
        deadline_s = None
        unknown: OutcomeUnknown | None = None
        while True:
            try:
                return self._call_any(route, body, CALL_TIMEOUT_S)
            except (ConnectError, OutcomeUnknown) as error:
                unknown = error if isinstance(error, OutcomeUnknown) else unknown
                deadline_s = deadline_s or time.monotonic() + ELECTION_S
                if not self.has_found_node or (unknown and not is_repeatable) or time.monotonic() >= deadline_s:
                    raise unknown or error from None  # A later refusal does not show that an earlier attempt had no effect.
            time.sleep(RETRY_PAUSE_S)

    def _call_any(self, route: str, body: bytes, timeout_s: float) -> Any:
        reasons: dict[str, str] = {}
        for address in self._candidates(reasons):
            try:
                connection = self._take_connection() or self._connect(address)
            except (OSError, OutcomeUnknown) as error:
                reasons[address] = _describe(error)
                continue
            self.agents = [*(each for each in self.agents if each != address), address]  # last, unless it responds
            try:
                status, result = post(connection, route, body, self._credentials, timeout_s)
                if status == NOT_READY:
                    reasons[address] = result
                    continue
                self.agents.insert(0, self.agents.pop())
                self._connection, self._idle_since_s = connection, time.monotonic()
            finally:
                if self._connection is None:  # also after Ctrl-C, when a response is still to come
                    connection.close()
            if status == OUTCOME_UNKNOWN:
                raise OutcomeUnknown(result)
            if status != http.client.OK:
                raise AdminError(result, status)
            return result
        is_down = all(reason == "connection refused" for reason in reasons.values())
        hint = ". Start a cluster with `loggos up`, or give its address with --cluster" if is_down else ""
        raise ConnectError(f"cannot use the fleet at {describe_failures(reasons)}{hint}")

    def _candidates(self, reasons: dict[str, str]) -> Iterator[str]:
        """Yield each agent that has no entry in `reasons` yet. A node is asked for its agent only once the known ones have."""
        nodes = list(self._nodes)
        while True:
            if untried := [address for address in self.agents if address not in reasons]:
                yield untried[0]
            elif not nodes:
                return
            else:
                host, port = nodes.pop(0)
                try:
                    self._learn([find_agent(host, port, self.profile)])
                except WrongSecretError as error:
                    raise AdminError(str(error.strerror), http.client.UNAUTHORIZED) from None
                except OSError as error:
                    self.has_found_node |= error.errno == errno.EAGAIN
                    reasons[join_address(host, port)] = _describe(error)

    def _learn(self, agents: Sequence[str]) -> None:
        self.agents = list(dict.fromkeys([*self.agents, *agents]))

    def _take_connection(self) -> http.client.HTTPConnection | None:
        """Return the connection to the first of `agents`, unless the agent has closed it or may be about to."""
        connection, self._connection = self._connection, None
        if connection is None or connection.sock is None:
            return None
        poller = select.poll()
        poller.register(connection.sock, select.POLLIN)
        if time.monotonic() - self._idle_since_s < self.idle_s_max and not poller.poll(0):
            return connection
        connection.close()
        return None

    def _connect(self, address: str) -> http.client.HTTPConnection:
        """Connect to an agent, and ask it for the other agents and its token file. Raises OSError or OutcomeUnknown."""
        connection = open_connection(address, self._context)
        try:
            peer = join_address(*connection.sock.getpeername()[:2])
            self._credentials = format_basic(self.profile.user, self.profile.secret) if self.profile is not None else ""
            status, hello = post(connection, "hello", b"{}", self._credentials, 2 * CONNECT_TIMEOUT_S)
            if status == NOT_READY:
                raise OSError(hello)
            if status != http.client.OK:
                raise AdminError(hello, status)
            if connection.sock is None or not isinstance(hello, dict):
                raise OSError("the port does not serve the fleet's API")
        except (OSError, OutcomeUnknown, AdminError):
            connection.close()
            raise
        self.has_connected = self.has_found_node = True
        self._learn(hello["agents"])
        if self.profile is None:
            self._credentials = task_submit_token(self.cluster) or read_token(hello["token_file"], peer)
        return connection


def _describe(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return describe_tls_failure(error)
    reason = str(getattr(error, "strerror", None) or error)
    return reason[:1].lower() + reason[1:]
