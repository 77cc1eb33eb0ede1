"""Chooses the replica for each connection to one service's address.

The relay runs the check `primary` itself, so the address follows a failover without an agent or a quorum. At most one replica has
connections then: of those that pass, the one that began to last.

A replica loses its connections when its machine is declared gone. The verdict may be wrong, so the replica stays a last resort.
While a primary announces a planned stop, it keeps its connections, and new ones wait.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from math import inf
from time import monotonic
from typing import Final

from loggos.fleet.agent.check_failures import STOPPING, UNSTEADY
from loggos.fleet.agent.probes import PATIENT_TIMEOUT_S, Check, NetworkProbe, Probe, parse_check
from loggos.fleet.relay.connection import Connection, reset_on_close
from loggos.fleet.relay.encryption import TlsSession, start_session
from loggos.fleet.relay.managed_parts import NegotiationPart, negotiation_at
from loggos.fleet.relay.targets import LEASE_S, STOP_HOLD_S, Rank, Target

logger = logging.getLogger("loggos.relay")

HOLD_S: Final = 30.0  # for which a connection waits for a replica; it covers most of an unplanned failover
CONNECT_S: Final = 2.0
GONE_CONNECT_S: Final = 0.5  # for a replica on a machine that is gone, because its successor may appear at any moment
AVOID_S: Final = 5.0  # for which the others are preferred to a replica that could not be reached
CHECK_S: Final = 1.0
CALM_CHECK_S: Final = 5.0  # while the primary passes and no connection could be moved
STANDBY_CHECK_S: Final = 20.0  # for a database's standby, which is promoted only after the primary has failed a check
URGENT_CHECK_S: Final = 0.2  # between checks and attempts while connections wait, or the primary is silent
UNANSWERED_MAX: Final = 3  # checks in a row; one alone may be a busy machine
TIMEOUTS_MAX: Final = 12  # in a row, about a minute, for which a primary without a successor keeps the connections that it has

Grant = Callable[[int, float], None]  # gets the primary's task or 0, and for how many seconds tasks may connect straight to it


@dataclass(frozen=True, slots=True)
class _Client:
    """A connection that waits for a replica's port."""

    end: socket.socket
    port: str
    greeting: bytes = b""  # that was read from it
    negotiation: NegotiationPart | None = None  # if the relay must add TLS


@dataclass(slots=True, eq=False)
class _Replica:
    target: Target
    connections: set[Connection] = field(default_factory=set)
    attempts: set[asyncio.Timeout] = field(default_factory=set)  # to connect
    chosen_s: float = -inf
    unreachable_s: float = -inf
    passing_since_s: float | None = None
    failures: int = 0  # of checks, in a row
    may_be_slow: bool = False  # its last check has timed out, which a machine that is starved of CPU may cause
    checking: asyncio.Task[None] | None = None
    checked_s: float = -inf
    asked_s: float = -inf
    leased_until_s: float = -inf
    stopping_since_s: float | None = None  # when it was first seen to announce a stop
    tls_failure: str = ""  # of the last handshake, so that it is logged once
    wants_check: bool = False
    wakes: asyncio.Event = field(default_factory=asyncio.Event)  # when its next check may be due earlier
    has_verdict: asyncio.Event = field(default_factory=asyncio.Event)

    def ask_for_check(self) -> None:
        self.wants_check = True
        _pulse(self.wakes)

    def disconnect(self) -> None:
        for connection in self.connections:
            connection.abort()

    def give_up(self) -> None:
        """End the connections and the attempts to connect, and forget that the replica has passed its checks."""
        self.disconnect()
        for attempt in self.attempts:
            if not attempt.expired():
                attempt.reschedule(0)
        self.passing_since_s = None
        self.may_be_slow = False

    @asynccontextmanager
    async def attempt(self) -> AsyncIterator[None]:
        """Run a step of connecting, which `give_up` ends with TimeoutError."""
        async with asyncio.timeout(GONE_CONNECT_S if self.target.is_gone else None) as attempt:
            self.attempts.add(attempt)
            try:
                yield
            finally:
                self.attempts.remove(attempt)


class Service:
    """The replicas behind one service's ports. `make_probe` gets a replica's host."""

    def __init__(
        self,
        name: str,
        tasks: asyncio.TaskGroup,
        make_probe: Callable[[str], Probe] = NetworkProbe,
        hold_s: float = HOLD_S,
        stop_hold_s: float = STOP_HOLD_S,
    ) -> None:
        self.name = name
        self._tasks = tasks
        self._make_probe = make_probe
        self._hold_s = hold_s
        self._stop_hold_s = stop_hold_s
        self._replicas: dict[tuple[int, str], _Replica] = {}
        self._primary: _Replica | None = None
        self._changed = asyncio.Event()
        self._grant: Grant | None = None

    def update(self, targets: Sequence[Target], grant: Grant | None = None) -> None:
        """Replace the replicas, and close the connections to those that have ended. `grant` receives the leases."""
        self._grant = grant
        former = self._replicas
        self._replicas = {}
        for target in targets:
            key = (target.task, target.host)
            replica = self._replicas[key] = former.pop(key) if key in former else _Replica(target)
            if target.is_gone and not replica.target.is_gone:
                replica.give_up()
            replica.target = target
            check = parse_check(target.primary, target.check_host, target.check_scheme, PATIENT_TIMEOUT_S)
            if replica.checking is None and check is not None:
                check = replace(check, steady_pattern=target.steady_pattern, keeps_connection=target.is_database)
                check = replace(check, stopping_text=target.stopping_text)
                replica.checking = self._tasks.create_task(self._keep_checking(replica, check))
        for replica in former.values():
            replica.give_up()
            if replica.checking is not None:
                replica.checking.cancel()
        self._choose_primary()
        self._renew_lease()
        self._review_intervals()
        _pulse(self._changed)

    async def serve(self, client: socket.socket, port: str) -> None:
        """Relay a connection to a named port until it ends, or reset it if no replica takes it in time."""
        try:
            waiting = await _greeted(client, port)
        except OSError:  # the client has left
            return
        give_up_s = monotonic() + self._hold_s
        while monotonic() < give_up_s:
            await self._confirm_primary()
            tried: set[_Replica] = set()
            # The order is worked out again after each attempt, during which a machine may have been declared gone.
            while replica := next((each for each in self._candidates(waiting.port) if each not in tried), None):
                if await self._relay(waiting, replica):
                    return
                tried.add(replica)
            self._check_all()
            await _wait(self._changed, URGENT_CHECK_S)
        reset_on_close(client)

    def _candidates(self, port: str) -> list[_Replica]:
        if self.is_holding:
            return []
        unchecked = (each for each in self._replicas.values() if not each.target.primary and each.target.rank < Rank.UNFIT)
        fit = (each for each in ([self._primary] if self._primary else unchecked) if port in each.target.ports)
        recent_s = monotonic() - AVOID_S

        def preference(replica: _Replica) -> tuple[bool, bool, Rank, int, float]:
            has_failed = replica.unreachable_s > recent_s
            return replica.target.is_gone, has_failed, replica.target.rank, len(replica.connections), replica.chosen_s

        return sorted(fit, key=preference)

    async def _relay(self, client: _Client, replica: _Replica) -> bool:
        """Return False, having sent nothing of the client's, if the replica cannot take the connection."""
        replica.chosen_s = monotonic()
        try:
            async with replica.attempt():
                upstream = await _connect(replica.target.host, replica.target.ports[client.port])
        except OSError:
            replica.unreachable_s = monotonic()
            return False
        with upstream:
            tls = None
            if client.negotiation is not None:
                tls = await self._start_tls(replica, upstream, client.negotiation)
                if tls is None:
                    return False
            if replica not in self._candidates(client.port):  # it was deposed meanwhile
                return False
            connection = Connection(client.end, upstream, client.greeting, tls)
            replica.connections.add(connection)
            if len(replica.connections) == 1:
                self._review_intervals()
            try:
                await connection.closed.wait()
            finally:
                connection.abort()
                replica.connections.remove(connection)
        return True

    async def _start_tls(self, replica: _Replica, upstream: socket.socket, negotiation: NegotiationPart) -> TlsSession | None:
        """Return a verified session with a replica, or log why there is none."""
        try:
            async with replica.attempt():
                session = await start_session(upstream, replica.target.authority, negotiation)
        except OSError as error:
            if str(error) != replica.tls_failure:
                logger.warning(
                    "connections to %s wait, since TLS with task %d has failed: %s", self.name, replica.target.task, error
                )
            replica.tls_failure = str(error)
            return None
        replica.tls_failure = ""
        return session

    # --- the primary ------------------------------------------------------------------------------------------------------------

    @property
    def standby_interval_s(self) -> float:
        """The time between two checks of a replica that is not the primary."""
        if self._primary is None:
            return CHECK_S
        if self._primary.failures:
            return URGENT_CHECK_S
        return STANDBY_CHECK_S if self._primary.target.is_database else CALM_CHECK_S

    @property
    def primary_interval_s(self) -> float:
        """The time between two checks of the primary. Each connection also has it checked before it is relayed."""
        primary = self._primary
        is_calm = primary and not primary.failures and not self._grant and not (primary.connections and len(self._replicas) > 1)
        return CALM_CHECK_S if is_calm else CHECK_S

    def _check_all(self) -> None:
        for replica in self._replicas.values():
            replica.ask_for_check()

    @property
    def is_holding(self) -> bool:
        """Whether new connections wait because the primary is about to stop."""
        since_s = self._primary.stopping_since_s if self._primary else None
        return since_s is not None and monotonic() - since_s < self._stop_hold_s

    async def _confirm_primary(self) -> None:
        """Check the primary again. A client often reconnects because of a switchover, and the old primary would reject it."""
        primary = self._primary
        if primary is not None and monotonic() - primary.checked_s > URGENT_CHECK_S:
            if primary.asked_s <= primary.checked_s:  # so that one slow check does not delay every connection
                primary.asked_s = monotonic()
            primary.ask_for_check()
            await _wait(primary.has_verdict, primary.asked_s + URGENT_CHECK_S - monotonic())

    async def _keep_checking(self, replica: _Replica, check: Check) -> None:
        probe = self._make_probe(replica.target.host)
        while True:
            began_s = monotonic()
            verdict = await probe.failure(replica.target.ports[check.port], check)
            replica.leased_until_s = -inf if verdict else began_s + LEASE_S
            failure = None if verdict in (UNSTEADY, STOPPING) else verdict
            if verdict == STOPPING:
                replica.stopping_since_s = replica.stopping_since_s or monotonic()
            elif failure is None or failure.is_refusal:
                replica.stopping_since_s = None
            replica.failures = replica.failures + 1 if failure else 0
            replica.checked_s = monotonic()
            if failure and replica is self._primary:
                self._check_all()
            if failure is None:
                replica.passing_since_s = replica.passing_since_s or replica.checked_s
            elif failure.is_refusal or replica.failures >= UNANSWERED_MAX:
                replica.passing_since_s = None
            has_timed_out = failure is not None and failure.is_timeout
            replica.may_be_slow = has_timed_out and replica.failures < TIMEOUTS_MAX and not replica.target.is_gone
            former = self._primary
            self._choose_primary()
            # A renewal tells the kernel that the primary answers, which the check of a standby does not show.
            if replica is former or self._primary is not former:
                self._renew_lease()
            _pulse(replica.has_verdict)
            replica.wants_check = False
            await self._until_due(replica)

    async def _until_due(self, replica: _Replica) -> None:
        """Wait for a replica's next check, for at least URGENT_CHECK_S."""
        while not replica.wants_check:
            left_s = self._due_s(replica) - monotonic()
            if left_s <= 0:
                break
            await _wait(replica.wakes, left_s)
        if (left_s := replica.checked_s + URGENT_CHECK_S - monotonic()) > 0:
            await asyncio.sleep(left_s)

    def _review_intervals(self) -> None:
        """Have each replica's next check planned again, because what its interval depends on has changed."""
        for replica in self._replicas.values():
            _pulse(replica.wakes)

    def _due_s(self, replica: _Replica) -> float:
        return replica.checked_s + (self.primary_interval_s if replica is self._primary else self.standby_interval_s)

    def _renew_lease(self) -> None:
        if self._grant is None:
            return
        if (primary := self._primary) is None:
            self._grant(0, 0)
        elif primary.target.rank >= Rank.DRAINING:  # it keeps its connections, but others may have to wait
            self._grant(primary.target.task, 0)
        else:
            self._grant(primary.target.task, max(primary.leased_until_s - monotonic(), 0))

    def _choose_primary(self) -> None:
        passing = (each for each in self._replicas.values() if each.passing_since_s is not None)
        primary = max(passing, key=lambda each: (not each.target.is_gone, each.passing_since_s or 0.0), default=None)
        for replica in self._replicas.values():
            keeps_connections = replica is primary or (primary is None and replica.may_be_slow)
            is_concerned = primary is not None or bool(replica.target.primary)  # a revision may lack the check
            if is_concerned and not keeps_connections:
                replica.disconnect()
        if primary is self._primary:
            return
        logger.info("the primary of %s is %s", self.name, f"task {primary.target.task}" if primary else "unknown")
        self._primary = primary
        self._review_intervals()
        _pulse(self._changed)


async def _greeted(client: socket.socket, port: str) -> _Client:
    """Return what a connection needs. At an encrypting port, this waits for the client's first bytes. Raises OSError."""
    negotiation = negotiation_at(port)
    if negotiation is None:
        return _Client(client, port)
    greeting = await negotiation.read_greeting(client)
    if negotiation.starts_tls(greeting):
        return _Client(client, "", greeting)
    return _Client(client, "", greeting, negotiation)


def _pulse(event: asyncio.Event) -> None:
    event.set()
    event.clear()


async def _wait(event: asyncio.Event, timeout_s: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


async def _connect(host: str, port: int) -> socket.socket:
    """Return a non-blocking socket that is connected to one of a host's addresses. Raises OSError."""
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(CONNECT_S):
        addresses = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    for family, _, _, _, address in addresses:
        with suppress(OSError), socket.socket(family) as upstream:
            upstream.setblocking(False)
            async with asyncio.timeout(CONNECT_S):
                await loop.sock_connect(upstream, address)
            return upstream.dup()
    raise ConnectionError(f"cannot reach {host}")
