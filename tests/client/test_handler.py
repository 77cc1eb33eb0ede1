"""How a connection leaves a server that answers nothing, without a clock to wait for: whom it tries next, and for how long."""

from __future__ import annotations

import asyncio
import socket
from typing import Any

import pytest
from kazoo.client import KazooClient
from kazoo.handlers.threading import SequentialThreadingHandler

from loggos.client.connection.async_driver import AsyncDriver
from loggos.client.connection.failover import CONNECT_TRIES_SHORT, FailoverHandler
from loggos.client.connection.outage_log import SessionLogger
from loggos.client.connection.session import ClientSession
from loggos.client.locking.held import SAFE_SHARE
from tests.client.in_loop import in_loop

TIMEOUT_S = 12.0  # of the session


def test_a_server_that_did_not_answer_is_tried_last() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address, line = server.getsockname(), FailoverHandler(TIMEOUT_S)
        with line.create_connection(address=address, timeout=TIMEOUT_S) as connection:
            line.select([connection], [], [], 0)
            line.disconnect()
            assert connection.recv(1) == b"", "a client that waits for it hears that it is over"
        with pytest.raises(ConnectionRefusedError, match="trying the others first"):
            line.create_connection(address=address, timeout=TIMEOUT_S)
        line.create_connection(address=address, timeout=TIMEOUT_S).close()


class Noting(SequentialThreadingHandler):  # type: ignore[misc]  # kazoo has no types
    """No network: notes how long it is to wait."""

    def __init__(self) -> None:
        super().__init__()
        self.waits: list[float] = []

    def create_connection(self, *args: Any, **options: Any) -> Any:
        self.waits.append(options["timeout"])
        return object()

    def select(self, readers: list[Any], writers: list[Any], others: list[Any], timeout: float) -> Any:
        self.waits.append(timeout)
        return [], [], []


class NotingLine(FailoverHandler, Noting):
    """A Line over it."""


def test_first_tries_leave_time_for_another_server_later_ones_are_patient() -> None:
    line = NotingLine(TIMEOUT_S)
    line.resuming = True
    tries = []
    for number in range(CONNECT_TRIES_SHORT + 1):
        connection = line.create_connection(address=("10.0.0.1", number), timeout=TIMEOUT_S)
        line.select([connection], [], [], TIMEOUT_S)
        tries.append(line.waits[-2:])
    *first, later = tries
    assert all(2 * max(waits) <= TIMEOUT_S * SAFE_SHARE / 2 for waits in first), "two that hang, and half of the time is left"
    assert min(later) > max(first[0])


def test_a_closing_client_does_not_wait_beyond_its_deadline() -> None:
    line = NotingLine(TIMEOUT_S)
    line.set_close_deadline(1.0)
    line.create_connection(address=("10.0.0.1", 1), timeout=TIMEOUT_S)
    line.select([object()], [], [], None)
    assert max(line.waits) <= 1.0
    line.set_close_deadline(0.0)
    with pytest.raises(ConnectionAbortedError, match="being closed"):
        line.select([object()], [], [], None)


class Silent(FailoverHandler):
    """Connected to a server that answers everybody else."""

    silent_s = end_s = 0.0
    left = 0

    def set_close_deadline(self, seconds: float) -> None:
        self.end_s = seconds

    def silence_s(self, sent_s: float) -> float:
        return self.silent_s

    def disconnect(self) -> None:
        self.left += 1


def test_a_silent_connection_is_dropped_before_the_session_times_out() -> None:
    line, logger = Silent(TIMEOUT_S), SessionLogger("test")
    session = ClientSession(KazooClient("127.0.0.1:1", handler=line, logger=logger), TIMEOUT_S, TIMEOUT_S, logger)
    session.connected = True
    session.check_for_hang(0.0)
    assert line.left == 0
    line.silent_s = session.timeout_s * SAFE_SHARE / 2
    session.check_for_hang(0.0)
    assert line.left == 1
    session.close(3.0)
    assert line.end_s == 3.0


class Doubting(ClientSession):
    """Its server never answers; a client that doubts that it will gets the answer of another."""

    def __init__(self) -> None:
        logger = SessionLogger("test")
        super().__init__(KazooClient("127.0.0.1:1", handler=FailoverHandler(1.2), logger=logger), 1.2, 60.0, logger)
        self.pending = self.client.handler.async_result()

    def check_for_hang(self, sent_s: float) -> None:
        self.pending.set("of another server")


def test_a_call_that_gets_no_answer_has_its_server_examined() -> None:
    session = Doubting()
    assert session.result(session.pending) == "of another server"


@in_loop
async def test_so_does_one_in_a_loop() -> None:
    session = Doubting()
    assert await AsyncDriver(session, asyncio.get_running_loop()).wait_for_reply(session.pending) == "of another server"
