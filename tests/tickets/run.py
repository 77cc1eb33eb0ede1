"""One simulated seed of the tickets: clients take numbers, and these are judged."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, cast

from loggos.base.interfaces import Environment
from loggos.sim.checkers.history import Violation
from loggos.sim.environment.hosts import SimHost
from loggos.sim.environment.trace import RandomStream
from tests.sim.services.faults import FAULTS
from tests.sim.services.run import ServiceCluster, ServiceRun
from tests.tickets.machine import DESKS, TicketMachine
from tests.tickets.service import Tickets

PORT: Final = 7000
CLIENTS: Final = 3
ANSWER_S: Final = 0.5  # that a client waits


class Ticket(NamedTuple):
    desk: int
    number: int
    asked_s: float
    got_s: float
    node: int


class TicketCluster(ServiceCluster):
    section = {Tickets.NAME: {"port": PORT}}


class Client(asyncio.Protocol):
    """One connection to a clerk; one question at a time."""

    def __init__(self) -> None:
        self.answer: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._received = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        if self._received.endswith(b"\n") and not self.answer.done():
            self.answer.set_result(self._received.decode().strip())

    def connection_lost(self, error: Exception | None) -> None:
        if not self.answer.done():
            self.answer.set_exception(ConnectionResetError())

    async def request(self, desk: int) -> str:
        return await self.say(b"take %d" % desk)

    async def say(self, line: bytes) -> str:
        self.answer, self._received = asyncio.get_running_loop().create_future(), b""
        self.transport.write(line + b"\n")
        return await asyncio.wait_for(self.answer, ANSWER_S)


@dataclass
class Run(ServiceRun):
    SERVICE = Tickets
    CLUSTER = TicketCluster
    FAULTS = {name: FAULTS[name] for name in ("kill", "hang", "cut", "crash", "hang and crash", "isolate", "pause")}
    GAP_S = 1.5

    chaos_s: float = 30.0
    tickets: list[Ticket] = field(default_factory=list)

    def begin(self) -> None:
        for number in range(1, CLIENTS + 1):
            self.begin_client(f"c{number}", self._client(number))

    def is_served_since(self, at_s: float) -> bool:
        """Does every desk give numbers?"""
        return {ticket.desk for ticket in self.tickets if ticket.asked_s > at_s} == set(DESKS)

    def victim(self) -> SimHost:
        """Mostly one whose clerk has a desk: that must move."""
        machines = [cast(TicketMachine, node.services[2].machine) for node in self.cluster.running()]
        holders = [desk.node for machine in machines[:1] for desk in machine.desks if desk.node]
        if holders and self.draws.chance(0.7):
            return self.cluster.hosts[self.draws.choice(holders) - 1]
        return super().victim()

    def judged(self) -> list[Violation]:
        return find_violations(self.tickets)

    # --- clients -------------------------------------------------------------------------------------------------------------

    def _client(self, number: int) -> Callable[[Environment], Coroutine[Any, Any, None]]:
        draws = self.env.rng(f"client {number}")

        async def main(ports: Environment) -> None:
            while True:
                node = draws.randint(1, 3)
                try:
                    async with asyncio.timeout(ANSWER_S):
                        client = Client()
                        await ports.network.connect(self.cluster.hosts[node - 1].address, PORT, lambda c=client: c)  # type: ignore[misc]
                except OSError:
                    await asyncio.sleep(0.05)
                    continue
                await self._take(client, node, draws)
                client.transport.abort()

        return main

    async def _take(self, client: Client, node: int, draws: RandomStream) -> None:
        """For as long as it goes well."""
        now = self.env.loop.time
        for _ in range(draws.randint(1, 40)):
            desk, asked_s = draws.choice(list(DESKS)), now()
            try:
                answer = await client.request(desk)
            except OSError:  # TimeoutError is one
                return
            if not answer.startswith("-"):
                self.tickets.append(Ticket(desk, int(answer), asked_s, now(), node))
            await asyncio.sleep(0.02)


def find_violations(tickets: Iterable[Ticket]) -> list[Violation]:
    """Every number once, and who asks after another was served gets a higher one."""
    found: list[Violation] = []
    by_end = sorted(tickets, key=lambda ticket: ticket.got_s)
    for desk in DESKS:
        ended = [ticket for ticket in by_end if ticket.desk == desk]
        seen: dict[int, Ticket] = {}
        highest, served = None, 0
        for ticket in sorted(ended, key=lambda ticket: ticket.asked_s):
            if ticket.number in seen:
                found.append(Violation("twice", f"{seen[ticket.number]} and {ticket}"))
            seen[ticket.number] = ticket
            while served < len(ended) and ended[served].got_s < ticket.asked_s:
                highest = max(highest or ended[served], ended[served], key=lambda ticket: ticket.number)
                served += 1
            if highest is not None and highest.number > ticket.number:
                found.append(Violation("order", f"{ticket} after {highest}"))
    return found
