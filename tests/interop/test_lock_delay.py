"""Lock-delay with real nodes, and with stock kazoo and Curator in processes that are paused.

Where a lock must be granted at once, the delay is an hour, so that no test depends on the machine's speed.
"""

from __future__ import annotations

import select
import signal
import subprocess
import sys
import uuid
from contextlib import ExitStack
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.retry import KazooRetry

import loggos
from loggos.client import lock_admin
from loggos.client.errors import LockTimeout
from tests.interop import maven, zookeeper
from tests.interop.cluster import DEADLINE_S, ProcessCluster
from tests.skip_ledger import has_java_compiler
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.full]

HERE = Path(__file__).parent
DELAY_S = 3
HOUR_S = 3600


class Contender(subprocess.Popen):
    def send(self, verb, path):
        print(verb, path, file=self.stdin, flush=True)

    def done_ms(self):
        assert select.select([self.stdout], [], [], DEADLINE_S)[0], "the contender is still waiting"
        return int(self.stdout.readline())

    def do(self, verb, path):
        self.send(verb, path)
        return self.done_ms()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with ProcessCluster.running(tmp_path_factory.mktemp("delay")) as running:
        yield running


@pytest.fixture
def admin(cluster):
    client = KazooClient(cluster.hosts, command_retry=KazooRetry(max_tries=8))
    client.start()
    yield client
    client.stop()
    client.close()


@pytest.fixture
def path(admin):
    return admin.create(f"/{uuid.uuid4()}")


@pytest.fixture(params=["kazoo", "curator"])
def join(request, cluster, admin, path):
    """Start a process, and return it once it is in the lock's queue."""
    command = [sys.executable, "-P", str(HERE / "contend_with_kazoo.py")]
    if request.param == "curator":
        if not has_java_compiler():
            pytest.skip("no java compiler, so no program on zookeeper's API")
        classes = maven.class_path(maven.CURATOR) or pytest.skip("no Curator from Maven")
        command = [*zookeeper.JAVA, "-cp", classes, str(HERE / "java" / "Contend.java")]

    def start(verb):
        before = set(admin.get_children(path))
        process = Contender([*command, cluster.hosts], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stack.callback(stack.enter_context(process).kill)
        process.send(verb, path)
        wait_for(lambda: set(admin.get_children(path)) - before, "the contender's znode")
        return process

    with ExitStack() as stack:
        yield start


def pause_until_lost(holder, admin, path):
    holder.done_ms()
    holder.send_signal(signal.SIGSTOP)
    (loss,) = wait_for(lambda: lock_admin.last_losses(admin, path), "the holder's expiry")
    assert loss.reason == "expired"
    return loss


@pytest.mark.parametrize(("held", "wanted"), [("lock", "lock"), ("write", "read")])
def test_the_successor_waits_for_the_delay_across_a_leader_change(cluster, admin, path, join, held, wanted):
    lock_admin.set_delay(admin, path, DELAY_S)
    holder = join(held)
    successor = join(wanted)
    leader = cluster.leader()
    loss = pause_until_lost(holder, admin, path)
    cluster.kill(leader)
    cluster.restart(leader)
    assert successor.done_ms() >= loss.lost_ms + DELAY_S * 1000


def test_an_expired_waiter_a_reconnect_and_a_release_cause_no_delay(cluster, admin, path, join):
    lock_admin.set_delay(admin, path, HOUR_S)
    holder, waiter, successor = [join("lock") for _ in range(3)]
    holder.done_ms()
    waiter.send_signal(signal.SIGSTOP)
    wait_for(lambda: len(admin.get_children(path)) == 2, "the waiter's expiry")
    for number in cluster.nodes:
        cluster.kill(number)
        cluster.restart(number)
    holder.do("release", path)
    successor.done_ms()
    assert admin.retry(lock_admin.last_losses, admin, path) == []
    assert lock_admin.delay_of(admin, path + "/x") == lock_admin.LockDelay(path, HOUR_S * 1000)


def test_a_holder_that_returns_waits_like_any_other(admin, path, join):
    lock_admin.set_delay(admin, path, 2 * DELAY_S)
    holder = join("lock")
    loss = pause_until_lost(holder, admin, path)
    holder.send_signal(signal.SIGCONT)
    holder.do("release", path)
    assert holder.do("lock", path) >= loss.lost_ms + 2 * DELAY_S * 1000


def test_a_lost_reader_delays_only_writers_until_the_lock_is_broken(request, cluster, admin, path, join):
    lock_admin.set_delay(admin, path, HOUR_S)
    pause_until_lost(join("read"), admin, path)
    reader = join("read")
    reader.done_ms()
    reader.do("release", path)
    names = "kazoo" if request.node.callspec.id == "kazoo" else "curator-write"
    with loggos.connect(cluster.hosts) as ours, pytest.raises(LockTimeout, match="lock-delay"):
        ours.lock(path, names=names).acquire(timeout=1)
    writer = join("write")
    assert not select.select([writer.stdout], [], [], 1)[0]
    assert [each.is_placeholder for each in lock_admin.break_lock(admin, path)] == [True]
    writer.done_ms()
    assert not lock_admin.break_lock(admin, path, token=1)
    (broken,) = lock_admin.break_lock(admin, path)
    latest = lock_admin.last_losses(admin, path)[0]
    assert (latest.reason, latest.token, admin.get_children(path)) == ("broken", broken.token, [])
