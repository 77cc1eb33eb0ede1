"""The workload of simulated clients: a random mix of requests on few paths, so that they conflict. Each client has its own host.

A client keeps its session for as long as it can. It pipelines a few requests, moves between servers, sometimes goes silent or
closes its session, and starts a new session after an expiry. Some clients only read, and one always acts just as its session is
about to expire. Nothing is retried, so an unanswered operation keeps an unknown outcome. Each client has its own random stream.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from loggos.sim.checkers.history import OK, Operation, Request
from loggos.sim.environment.trace import RandomStream
from loggos.sim.scenarios.client import Disconnected, SessionEnded, SimClient

ROOT: Final = "/w"
KEYS: Final = tuple(f"/w/k{i}" for i in range(6))
KEYS_PER_SYNC: Final = 4  # the number of keys read after one sync
QUEUE: Final = "/w/q"
GROUP: Final = "/w/g"
CONTAINERS: Final = tuple(f"/w/r{i}" for i in range(4))
SESSION_GONE_CODES: Final = (-112, -118)  # ZooKeeper's SessionExpired and SessionMoved
NEAR_EXPIRY_TIMEOUT_MS: Final = 800
NEAR_EXPIRY_OFFSET_S: Final = (-0.02, 0.21)  # added to the session timeout; heartbeat relays and ticks delay an expiry


@dataclass(frozen=True, slots=True)
class WorkloadMix:
    """The settings of simulated clients: think time, pipelining depth, timeouts, and how often they go silent or reconnect."""

    think_s: float = 0.08
    depth: int = 4  # the most requests to pipeline
    silence: float = 0.004  # the probability per round of going silent for about the session timeout or longer
    move: float = 0.02  # the probability per round of reconnecting to a random server
    close: float = 0.01  # the probability per round of closing the session
    session_timeouts_ms: tuple[int, ...] = (800, 1_600, 3_200)
    request_timeout_s: float = 1.5  # the client's request timeout


class WorkloadClient:
    """A simulated ZooKeeper client that sends a random mix of requests.

    Methods such as `set` and `multi` each return the requests of one kind of action, without sending them.
    """

    def __init__(
        self,
        client: SimClient,
        rng: RandomStream,
        mix: WorkloadMix,
        stopping: Callable[[], bool],
        is_quiet: Callable[[], bool],
        reads_only: bool = False,
    ) -> None:
        self._shares = _READS if reads_only else _SHARES
        self.client = client
        self._rng = rng
        self._mix = mix
        self._stopping = stopping
        self._is_quiet = is_quiet
        self._moved = False
        self._written = 0
        self._versions: dict[str, int] = {}
        self._created_paths: list[str] = []

    async def run(self) -> None:
        """Send random requests until the simulation ends, reconnecting and opening another session whenever necessary."""
        while not self._stopping():
            try:
                await self._session()
            except SessionEnded:
                self._versions, self._created_paths = {}, []
                await asyncio.sleep(self._rng.uniform(0.01, 0.3))
            except Disconnected:
                await asyncio.sleep(self._reconnect_delay_s())
        self.client.disconnect()

    def _reconnect_delay_s(self) -> float:
        """Return a random number of seconds to wait before reconnecting."""
        return self._rng.uniform(0.01, 0.3)

    async def _session(self) -> None:
        """Connect, and send requests until the connection ends."""
        if not self.client.session:
            self.client.timeout_ms = self._rng.choice(self._mix.session_timeouts_ms)
        await self.client.connect(self._rng.randrange(len(self.client.servers)))
        if not self._versions:
            for path in (ROOT, QUEUE, GROUP):
                await self.client.do(Request("create", path), self._mix.request_timeout_s)
        while not self._stopping():
            if self._is_quiet():
                await self._keep_alive()
                return
            await self._round()
            if self._rng.chance(self._mix.move):
                raise Disconnected("moves on")
            if self._rng.chance(self._mix.silence):
                await asyncio.sleep(self.client.timeout_ms / 1000 * self._rng.uniform(0.8, 2.0))
            await asyncio.sleep(self._rng.expovariate(1 / self._mix.think_s))

    async def _keep_alive(self) -> None:
        """Send only pings, half of the time after reconnecting first. The session must not expire while they are answered."""
        if not self._moved and self._rng.chance(0.5):
            self._moved = True
            raise Disconnected("moves on")
        self._moved = True
        session, timeout_s = self.client.session, self.client.timeout_ms / 1000
        began_at = self.client.now()
        try:
            await self._keep_pinging(timeout_s / 5)
        finally:
            if self.client.last_pong_at > began_at:  # within a second, any expiry that was already proposed is decided
                self.client.kept_alive(session, began_at + 1.0, self.client.last_pong_at + timeout_s / 2)

    async def _keep_pinging(self, interval_s: float) -> None:
        while not self._stopping():
            self.client.ping()
            sent_at = self.client.now()
            await asyncio.sleep(interval_s)
            if self.client.last_pong_at < sent_at:
                raise Disconnected("a ping was not answered")

    async def _round(self) -> None:
        if self._rng.chance(self._mix.close):
            await self.client.do(Request("close"), self._mix.request_timeout_s)
            self.client.disconnect()
            self.client.reset_session()
            raise SessionEnded
        futures = [self.client.send(request) for request in self._requests()]
        try:
            for done in await asyncio.wait_for(asyncio.gather(*futures), self._mix.request_timeout_s):
                self._handle_reply(done)
        except TimeoutError:
            self.client.disconnect()
            raise Disconnected("no answer in time") from None

    def _handle_reply(self, done: Operation) -> None:
        reply, request = done.reply, done.request
        if reply is None or reply.code in SESSION_GONE_CODES:
            self.client.disconnect()
            raise Disconnected("refused")
        if reply.stat is not None and reply.stat.version is not None:
            self._versions[request.path] = reply.stat.version
        if request.kind == "create" and reply.code == OK and reply.path is not None and reply.path not in KEYS:
            self._created_paths.append(reply.path)

    # --- requests ------------------------------------------------------------------------------------------------------------

    def _requests(self) -> list[Request]:
        """Return the requests of a few randomly chosen actions, which the client sends together without waiting for replies."""
        rng = self._rng
        requests: list[Request] = []
        kinds, shares = list(self._shares), list(self._shares.values())
        for _ in range(rng.randint(1, self._mix.depth)):
            requests.extend(rng.choices(kinds, shares)[0](self))
        return requests

    def _value(self) -> bytes:
        self._written += 1
        return f"{self.client.process}:{self._written}".encode() + b"." * self._rng.choice([0, 0, 20, 400])

    def _key(self) -> str:
        return self._rng.choice(KEYS)

    def set(self) -> list[Request]:
        """Return a request that sets the data of a random shared znode, whatever its version."""
        return [Request("set", self._key(), self._value())]

    def compare_and_set(self) -> list[Request]:
        """Return a request that sets the data of a random shared znode if it has the version that this client saw last."""
        path = self._key()
        return [Request("set", path, self._value(), version=self._versions.get(path, 0))]

    def get(self) -> list[Request]:
        """Return a request that reads a random shared znode, sometimes with a watch."""
        return [Request("get", self._key(), watch=self._rng.chance(0.3))]

    def exists(self) -> list[Request]:
        """Return a request that checks whether a random shared znode exists, sometimes with a watch."""
        return [Request("exists", self._key(), watch=self._rng.chance(0.3))]

    def linearizable_get(self) -> list[Request]:
        """Return the requests of a linearizable read: a sync, and then reads of several znodes.

        One would not be enough, because a stale server often lacks only the newest write.
        """
        paths = self._rng.sample(KEYS, KEYS_PER_SYNC)
        return [Request("sync", paths[0]), *(Request("get", path) for path in paths)]

    def create(self) -> list[Request]:
        """Return a request that creates one of the znodes that all clients share, chosen at random."""
        return [Request("create", self._key(), self._value())]

    def delete(self) -> list[Request]:
        """Return a request that deletes one of the znodes that all clients share, chosen at random."""
        return [Request("delete", self._key())]

    def enqueue(self) -> list[Request]:
        """Return a request that creates a sequential znode, as a queue's producer does."""
        return [Request("create", QUEUE + "/n-", self._value(), sequential=True)]

    def join(self) -> list[Request]:
        """Return a request that creates an ephemeral sequential znode, as a member that joins a group does."""
        return [Request("create", f"{GROUP}/{self.client.process}-", self._value(), ephemeral=True, sequential=True)]

    def use_container(self) -> list[Request]:
        """Return requests that create a container znode and a child in it, and usually delete the child again at once."""
        container = self._rng.choice(CONTAINERS)
        path = f"{container}/{self.client.process}"
        use_container = [Request("create", container, container=True), Request("create", path, self._value(), ephemeral=True)]
        return use_container if self._rng.chance(0.2) else [*use_container, Request("delete", path)]

    def remove(self) -> list[Request]:
        """Return a request that deletes a znode that this client has created, or that creates one if there is none."""
        if not self._created_paths:
            return self.enqueue()
        return [Request("delete", self._created_paths.pop(self._rng.randrange(len(self._created_paths))))]

    def children(self) -> list[Request]:
        """Return a request that lists the children of a znode, sometimes with a watch."""
        return [Request("children", self._rng.choice([QUEUE, GROUP, ROOT]), watch=self._rng.chance(0.3))]

    def multi(self) -> list[Request]:
        """Return a multi request with mixed operations in random order, so that a failing one often has others to roll back."""
        one, two = self._key(), self._key()
        guard = Request("check", one, version=self._versions.get(one, 0))
        other = self._rng.choice([self.create, self.delete, self.enqueue, self.join, self.set])()
        parts = [guard, Request("set", two, self._value()), Request("set", one, self._value()), *other]
        self._rng.shuffle(parts)
        return [Request("multi", parts=tuple(parts))]

    def add_watch(self) -> list[Request]:
        """Return a request that adds a persistent or recursive watch."""
        path = self._rng.choice([ROOT, GROUP, self._key()])
        return [Request("add_watch", path, recursive=self._rng.chance(0.5))]


class NearExpiryClient(WorkloadClient):
    """A client that acts just as its session times out, on its existing connection or on a new one."""

    async def _session(self) -> None:
        client, rng = self.client, self._rng
        if not client.session:
            client.timeout_ms = NEAR_EXPIRY_TIMEOUT_MS
        await client.connect(rng.randrange(len(client.servers)))
        while not self._stopping():
            if self._is_quiet():
                await self._keep_alive()
                return
            await client.do(rng.choice([self.set, self.join, self.set])()[0], self._mix.request_timeout_s)
            if rng.chance(0.2):
                client.disconnect()
            await asyncio.sleep(client.timeout_ms / 1000 + rng.uniform(*NEAR_EXPIRY_OFFSET_S))
            if not client.connected:
                raise Disconnected("comes back at the last moment")

    def _reconnect_delay_s(self) -> float:
        return 0.01


_SHARES: Final = {
    WorkloadClient.set: 22,
    WorkloadClient.compare_and_set: 12,
    WorkloadClient.get: 20,
    WorkloadClient.exists: 6,
    WorkloadClient.linearizable_get: 8,
    WorkloadClient.create: 10,
    WorkloadClient.delete: 4,
    WorkloadClient.enqueue: 4,
    WorkloadClient.join: 3,
    WorkloadClient.remove: 4,
    WorkloadClient.use_container: 1,
    WorkloadClient.children: 5,
    WorkloadClient.multi: 7,
    WorkloadClient.add_watch: 0.5,
}
# A read-only client is not blocked by writes that a deposed leader cannot commit, so it can observe stale reads.
_READS: Final = {WorkloadClient.linearizable_get: 5, WorkloadClient.get: 3, WorkloadClient.exists: 1, WorkloadClient.children: 1}
