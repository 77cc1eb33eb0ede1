"""What locks leave behind (nothing), and how a refusing server is put into words."""

from __future__ import annotations

import pickle
from collections.abc import Callable
from pathlib import Path

import pytest
from kazoo.exceptions import BadArgumentsError, NoAuthError, NoChildrenForEphemeralsError, QuotaExceededError
from kazoo.security import make_acl

import loggos
from loggos.base.errors import ClientError
from loggos.client import Cluster, LockError, LockRefused, Refused
from loggos.client.connection.driver import run_sync
from loggos.client.connection.server_errors import explain_lock_error
from loggos.client.errors import combined_error
from loggos.client.locking.containers import ensure_container
from loggos.client.locking.lock_node import NodeCreator
from loggos.client.locking.node_names import KAZOO
from tests.client.providers import ApacheZooKeeper
from tests.client.proxy import CREATE_CONTAINER, Proxy
from tests.waiting import wait_for

Connect = Callable[..., Cluster]


def test_folders_of_locks_are_containers_below_the_first(connect: Connect, proxy: Proxy, path: str) -> None:
    cluster, first = connect(proxy.hosts), path.replace("/t/", "/t-")
    with cluster.lock(f"{first}/orders/17"):
        assert proxy.asked[CREATE_CONTAINER] == 2 + 2  # twice in vain: the parent first
    with cluster.lock(f"{first}-alone"):
        assert proxy.asked[CREATE_CONTAINER] == 4 + 1


@pytest.mark.process
@pytest.mark.interop
def test_apache_zookeeper_removes_what_a_lock_needed(tmp_path: Path, path: str, request: pytest.FixtureRequest) -> None:
    """That Loggos removes the same containers: tests/interop/test_differential.py."""
    provider = ApacheZooKeeper()
    if why := provider.missing():
        pytest.skip(f"{provider.name}: {why}")
    server = provider.start(tmp_path, container_check_ms=100)
    request.addfinalizer(server.stop)
    with loggos.connect(server.hosts, timeout=60) as cluster:
        cluster.lock(f"{path}/orders/17").acquire().release()
        wait_for(lambda: cluster.kazoo.exists(path) is None)


def test_folder_that_went_is_made_again(connect: Connect, path: str) -> None:
    """The server removes a container whenever nobody stands in it: here at the worst moments."""
    cluster = connect()
    lock = cluster.lock(f"{path}/orders/17")
    lock.acquire().release()
    cluster.kazoo.delete(path, recursive=True)
    lock.acquire().release()

    class Unlucky(NodeCreator):
        gone = 0

        async def _create(self) -> tuple[str, object]:
            if self.gone < 3:
                self.gone += 1
                cluster.kazoo.delete(path, recursive=True)
            return await super()._create()

    entry = Unlucky(cluster._context.driver, f"{path}/orders/17", b"", KAZOO)
    place = run_sync(entry.attempt())
    assert place is not None and cluster.kazoo.exists(place.path) and entry.gone == 3


def test_waiter_whose_folder_is_deleted_stands_again(connect: Connect, path: str) -> None:
    one, two = connect(), connect()
    one.lock(path).acquire()
    two.kazoo.sync(path)  # a server that has not heard of the folder would find nothing to delete
    two.kazoo.delete(path, recursive=True)
    with two.lock(path, timeout=60) as held:
        held.check()


def test_server_without_containers_gets_plain_nodes(connect: Connect, proxy: Proxy, path: str) -> None:
    proxy.srvr = b"Zookeeper version: 3.4.14-4c25d480e66aadd371de8bd2fd8da255ac140bcf, built on 03/06/2019 16:18 GMT\n"
    cluster = connect(proxy.hosts)
    with cluster.lock(f"{path}/a"):
        assert proxy.asked[CREATE_CONTAINER] == 0


def test_locks_in_a_chroot_that_is_not_there_yet(connect: Connect, hosts: str, path: str) -> None:
    inner = connect(f"{hosts}{path.replace('/t/', '/chroot-')}")
    with inner.lock("/locks/a") as held:
        held.check()


def without_rights(connect: Connect, path: str) -> Cluster:
    """A client that may neither see nor change what lies at `path`, which is there."""
    owner, other = connect(auth=[("digest", "me:secret")]), connect()
    other.kazoo.ensure_path(path.rpartition("/")[0])  # that of other tests, too
    owner.kazoo.create(path, b"", acl=[make_acl("auth", "", all=True)])
    other.kazoo.sync(path)
    return other


def test_missing_right_is_named(connect: Connect, path: str) -> None:
    other = without_rights(connect, path)
    with pytest.raises(LockRefused, match=r"permission denied.*auth=") as failed:
        other.lock(f"{path}/a").acquire()
    assert isinstance(failed.value, NoAuthError) and isinstance(failed.value, LockError)


REFUSED: dict[str, Callable[[Cluster, str], object]] = {
    "barrier closed": lambda cluster, path: cluster.barrier(f"{path}/absent").create(),
    "barrier seen": lambda cluster, path: cluster.barrier(path).wait(),
    "counter read": lambda cluster, path: cluster.counter(path).value,
    "double barrier": lambda cluster, path: cluster.double_barrier(path, parties=1).enter(),
    "lease": lambda cluster, path: cluster.lease(path, 5).take(),
    "lock seen": lambda cluster, path: cluster.lock(path).locked(),
    "members joined": lambda cluster, path: cluster.members(f"{path}/absent").join("me"),
    "queue put": lambda cluster, path: cluster.queue(path).put("task"),
    "queue taken": lambda cluster, path: cluster.queue(path).get(),
    "settings read": lambda cluster, path: cluster.config(path),
    "settings written": lambda cluster, path: cluster.config(f"{path}/absent").update(limit=1),
}


@pytest.mark.parametrize("what", REFUSED)
def test_whatever_is_refused_is_refused_in_words(connect: Connect, path: str, what: str) -> None:
    """The protocol's own errors have no text at all."""
    other = without_rights(connect, path)
    with pytest.raises(Refused, match=rf"{path}.*permission denied.*auth=") as failed:
        REFUSED[what](other, path)
    assert isinstance(failed.value, NoAuthError)


def test_a_denied_join_names_the_groups_path(connect: Connect, path: str) -> None:
    """It knows the folder, not the name of its node: and of a folder it is said what limits it may have reached."""
    with pytest.raises(Refused, match=f"a change at {path}/team: "):
        without_rights(connect, path).members(f"{path}/team").join("me")


def test_counter_without_permission_raises_no_auth(connect: Connect, path: str) -> None:
    other = without_rights(connect, path)
    with pytest.raises(Refused, match=rf"{path}.*auth=") as failed:
        other.counter(path).add()
    assert isinstance(failed.value, NoAuthError)


def test_lock_below_an_ephemeral_node_is_refused_in_words(connect: Connect, path: str) -> None:
    cluster = connect()
    cluster.kazoo.create(path, b"", ephemeral=True, makepath=True)
    with pytest.raises(NoChildrenForEphemeralsError, match="no children"):
        cluster.lock(path).acquire()


def test_limits_are_named(connect: Connect, path: str) -> None:
    cluster = connect()
    run_sync(ensure_container(cluster._context.driver, f"{path}/orders"))
    with cluster.kazoo.transaction() as transaction:
        for number in range(300):
            transaction.create(f"{path}/orders/other-{number}")
    full = run_sync(explain_lock_error(cluster._context.driver, f"{path}/orders/17", QuotaExceededError()))
    assert f"{path}/orders is full with 300 children" in str(full)
    assert isinstance(full, QuotaExceededError)
    session = run_sync(explain_lock_error(cluster._context.driver, f"{path}/orders", QuotaExceededError()))
    assert "or this session has reached its limit of ephemeral znodes" in str(session)
    assert "invalid path (5001 bytes" in str(
        run_sync(explain_lock_error(cluster._context.driver, "/" + "a" * 5000, BadArgumentsError()))
    )
    with pytest.raises(ClientError, match="identifier of 600,000 bytes"):
        cluster.lock(path, identifier="x" * 600_000)


def test_refusal_can_be_sent_to_another_process() -> None:
    again = pickle.loads(pickle.dumps(combined_error(LockRefused, NoAuthError, "why")))
    assert isinstance(again, LockRefused) and isinstance(again, NoAuthError) and str(again) == "why"
