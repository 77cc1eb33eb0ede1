"""Any process can check a sequencer, and a holder is notified of waiters."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
from dataclasses import replace

import pytest
from kazoo.security import make_digest_acl

import loggos
from loggos.client.locking.sequencer import Sequencer, parse_sequencer
from tests.client.in_loop import PATIENCE_S, in_loop
from tests.client.proxy import SYNC
from tests.client.test_lock import end_session

CHECKER = "import sys, loggos; print(loggos.connect(sys.argv[1]).check_sequencer(sys.argv[2]))"


def test_another_process_with_another_chroot_checks_a_sequencer(connect, hosts, path):
    root = connect()
    root.kazoo.ensure_path(f"{path}/holder")
    root.kazoo.ensure_path(f"{path}/checker")
    lock = connect(f"{hosts}{path}/holder").lock("/é ü")
    with lock as held:
        command = [sys.executable, "-c", CHECKER, f"{hosts}{path}/checker", held.sequencer]
        assert subprocess.check_output(command, text=True) == "True\n"
        assert root.check_sequencer(held.sequencer, path=f"{path}/holder/é ü", mode="exclusive")
        assert not root.check_sequencer(held.sequencer, path="/é ü")
        assert not root.check_sequencer(held.sequencer, mode="shared")
    with lock:
        assert not root.check_sequencer(held.sequencer)


@pytest.mark.parametrize("names", ["kazoo", "curator-write"])
def test_all_readers_are_valid_until_their_session_ends(connect, hosts, path, names):
    holder = connect()
    checker = connect()
    readers = [holder.read_lock(path, names=names).acquire().sequencer for _ in range(2)]
    assert all(checker.check_sequencer(text, mode="shared") for text in readers)
    assert not checker.check_sequencer(readers[0].replace("shared", "exclusive"))
    end_session(holder, hosts)
    assert not any(checker.check_sequencer(text) for text in readers)


def test_a_waiter_is_valid_only_once_it_holds_the_lock(connect, path):
    cluster = connect()
    with cluster.lock(path):
        node, stat = cluster.kazoo.create(f"{path}/w__lock__", ephemeral=True, sequence=True, include_data=True)
        waiter = Sequencer(node, "exclusive", stat.czxid).encode()
        assert not cluster.check_sequencer(waiter)
    assert cluster.check_sequencer(waiter)


def test_garbage_is_invalid_and_keeps_the_connection(connect, path):
    cluster = connect()
    with cluster.lock(path) as held:
        real = parse_sequencer(held.sequencer)
        texts = [None, b"seq1", "", "\ud800", held.path, held.sequencer[:-1], held.sequencer + "\n", "seq1.shared.1.A"]
        texts.append(replace(real, token=real.token + 1).encode())
        for parent in ("", "relative", "/missing", "/a/..", "/\0", "/" + "a" * 5000, "/" + "a" * 2_000_000):
            texts.append(replace(real, node_path=f"{parent}/{real.node_name}").encode())
        assert not any(cluster.check_sequencer(text) for text in texts)
    assert cluster.lock(path).disconnect_count == 0


def test_a_check_is_retried_and_raises_if_it_cannot_decide(connect, proxy, path):
    holder = connect()
    text = holder.lock(path).acquire().sequencer
    checker = connect(proxy.hosts)
    proxy.lose_reply_to(SYNC)
    assert checker.check_sequencer(text)
    with pytest.raises(loggos.ClientError, match="invalid lock mode"):
        checker.check_sequencer(text, mode="write")
    holder.kazoo.set_acls(path, [make_digest_acl("owner", "secret", all=True)])
    with pytest.raises(loggos.Refused, match="permission denied"):
        checker.check_sequencer(text)
    impatient = connect(proxy.hosts, operation_timeout=0.2)
    proxy.cut(refuse=True)
    with pytest.raises(loggos.ConnectError, match="could not be checked"):
        impatient.check_sequencer(text)


def test_a_semaphore_has_no_sequencer(connect, path):
    with connect().semaphore(path, leases=2) as held, pytest.raises(loggos.ClientError, match="use a lock"):
        _ = held.sequencer


def test_a_holder_yields_to_a_stock_waiter_after_a_reconnect(connect, proxy, path):
    held = connect(proxy.hosts).lock(path).acquire()
    held.on_waiter(held.release)
    proxy.cut(refuse=False)
    assert connect().kazoo.Lock(path).acquire(timeout=PATIENCE_S)
    assert held.state == "released"


def test_a_waiter_that_came_before_the_callback_is_reported(connect, path):
    cluster = connect()
    wanted = threading.Event()
    with cluster.lock(path) as held:
        cluster.kazoo.create(f"{path}/w__lock__", ephemeral=True, sequence=True)
        held.on_waiter(wanted.set)
        assert wanted.wait(PATIENCE_S)


@in_loop
async def test_a_reader_is_notified_of_writers_only(hosts, path):
    async with loggos.connect_async(hosts) as cluster:
        wanted = asyncio.Event()
        first = await cluster.read_lock(path).acquire()
        async with cluster.read_lock(path):
            first.on_waiter(wanted.set)
            assert await cluster.check_sequencer(first.sequencer)
        assert not wanted.is_set()
        writer = asyncio.ensure_future(cluster.write_lock(path).acquire())
        await wanted.wait()
        await first.release()
        assert await cluster.check_sequencer((await writer).sequencer)
        assert not await cluster.check_sequencer(first.sequencer)
