"""What people give as addresses and times, and whom they reach by mistake."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Any

import pytest

import loggos
from loggos.base.errors import ClientError
from loggos.client import Cluster, ConnectError, LockRefused, LockTimeout
from loggos.client.cluster import normalize_hosts


@pytest.mark.parametrize(
    "given", ["a:1,b:2/c", " a:1, b:2/c\n", ["a:1", "b:2/c"], ("a:1", "b:2/c")], ids=["plain", "from a file", "list", "tuple"]
)
def test_addresses_as_people_write_them(given: Any) -> None:
    assert normalize_hosts(given) == "a:1,b:2/c"


@pytest.mark.parametrize("given", [None, "", " ", 2181, "http://127.0.0.1:2181", "zk://a:1", "a:1;b:2", "a:b", "::1"])
def test_what_is_no_address_is_refused_at_once(given: Any) -> None:
    with pytest.raises(ClientError, match=r"use host:port,host:port \(IPv6 as \[::1\]:2181\)"):
        loggos.connect(given)


@pytest.mark.parametrize("timeout", ["5", 0, -1, None, True, float("nan")])
def test_an_invalid_session_timeout_is_rejected_immediately(timeout: Any) -> None:
    with pytest.raises(ClientError, match="seconds above 0"):
        loggos.connect("127.0.0.1:1", timeout=timeout)


def test_option_that_nobody_knows_is_named() -> None:
    with pytest.raises(ClientError, match=r"options: tiemout"):
        loggos.connect("127.0.0.1:1", tiemout=5)


def test_a_server_that_never_greets_is_left_when_the_time_is_up() -> None:
    """Not when a session would have ended, which is an hour here."""
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(ConnectError, match=r"within 0\.2 s"):
        loggos.connect(f"127.0.0.1:{silent.getsockname()[1]}", timeout=3600, connect_timeout=0.2)


def test_lock_in_a_chroot_that_is_not_there_is_refused_with_the_reason(
    connect: Callable[..., Cluster], hosts: str, path: str
) -> None:
    with pytest.raises(LockRefused, match="if the address has a chroot, create that first"):
        connect(f"{hosts}{path}/deeper").lock("/locks/report").acquire()


def test_a_client_that_waits_for_itself_is_notified(connect: Callable[..., Cluster], path: str) -> None:
    """A cluster of a notebook that is run twice."""
    one, two = connect(), connect()
    held = one.lock(path).acquire()
    with pytest.raises(LockTimeout, match="the holder is this connection"):
        one.lock(path).acquire(timeout=0)
    with pytest.raises(LockTimeout, match="wait longer"):
        two.lock(path).acquire(timeout=0)
    assert repr(held) == f"<Held {path}, token {held.token}, held>"
    held.release()


def test_counter_takes_whole_numbers_alone(connect: Callable[..., Cluster], path: str) -> None:
    counter: Any = connect().counter(path)
    with pytest.raises(ClientError, match="must be an integer"):
        counter.add(1.5)
    assert counter.value == 0
