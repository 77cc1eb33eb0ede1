"""What happens to a backup when the cluster changes, fails or cleans up at chosen moments of it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from loggos.backups.capture.state_machine import LEASE_MS, RUNNING_MAX
from loggos.backups.messages import BackupError
from loggos.backups.repository.repository import object_path
from loggos.backups.repository.verify_and_prune import Verifier, prune
from loggos.client.admin_api import AdminError
from loggos.client.errors import OutcomeUnknown
from loggos.node.log_listeners import BaseLogListener
from loggos.streams.log.batch_header import TRANSACTIONAL, header
from loggos.streams.log.store import STREAMS_RETENTION_MS
from loggos.streams.topics.changes import DeleteBefore
from loggos.streams.topics.commands import DropTopic
from loggos.streams.transactions.commands import AddToTxn, EndTxn, InitProducer
from loggos.streams.transactions.table_rows import ProducerIdentity, TransactionState
from tests.backups.simulated import simulated
from tests.files.simulation.kit import block_directory
from tests.sim.engines import ENGINES
from tests.streams.log.test_compaction import read
from tests.streams.transactions.test_wire import batch
from tests.waiting import wait_for

pytestmark = pytest.mark.slow
CLEANUP_S = STREAMS_RETENTION_MS / 1000 + 2
COMPACTED = {"cleanup_policy": "compact", "max_compaction_lag_ms": 1_000, "delete_retention_ms": 0}
CONTENT = b"the bytes of a file " * 400


@pytest.fixture
def one(tmp_path):
    with simulated(1, tmp_path) as scene:
        yield scene


@pytest.fixture(params=ENGINES)
def three(tmp_path, request):
    with simulated(3, tmp_path, request.param) as scene:
        yield scene


def pairs(scene, result, topic):
    return list(read(scene.batches(result.manifest, topic)).values())


def commit(scene, name, producer, keys):
    """Commit a transaction with one record in each partition, and wait until it is complete."""
    identity = ProducerIdentity(producer, 0)
    scene.propose(InitProducer(name, 600_000, producer))
    scene.propose(AddToTxn(name, identity, tuple(keys)))
    scene.sleep(0.2)
    for key in keys:
        scene.append(key, batch(producer, 0, 0, TRANSACTIONAL))
    scene.propose(EndTxn(name, identity, True))
    scene.until(lambda: scene.brokers[1].machine.transactions.ids[name].state is TransactionState.COMMITTED, 2)


def test_nothing_is_deleted_while_a_backup_runs_and_everything_afterwards(one):
    compacted = one.create_topic("compacted", (1,), **COMPACTED)
    expiring, dropped, trimmed = [one.create_topic(name, (1,), retention_ms=5_000) for name in ("expiring", "dropped", "trimmed")]
    for key in (compacted, expiring, dropped, trimmed):
        one.produce(key, ("key", "before"))
    one.files("PUT", "/file", "CREATE", CONTENT)
    store = one.brokers[1].store

    def destroy():
        one.produce(compacted, ("key", "after"))
        one.propose(DropTopic(dropped[0]))
        one.propose(DeleteBefore(*trimmed, one.brokers[1].topics.partitions[trimmed].leader_epoch, 1))
        one.files("DELETE", "/file", "DELETE")
        one.sleep(CLEANUP_S)

    one.before("backup/state", destroy)
    result = one.backup()
    assert [pairs(one, result, entry.name) for entry in result.manifest.partitions] == [[("key", "before")]] * 4
    assert CONTENT[:1000] in one.stored(result.manifest.blocks[0].pieces)
    one.sleep(CLEANUP_S)
    assert store.find(*dropped) is None and not store.find(*expiring).size and not store.find(*trimmed).size
    assert store.find(*compacted).compacted_end == 2
    assert not block_directory(one.cluster.hosts[0]).entries


def test_an_increment_has_no_value_whose_tombstone_was_compacted_away(one):
    compacted = one.create_topic("compacted", (1,), **COMPACTED)
    plain = one.create_topic("plain", (1,))
    one.produce(compacted, ("deleted", "value"), ("kept", "value"))
    one.produce(plain, ("a", "1"))
    first = one.backup()
    one.produce(compacted, ("deleted", None), ("last", "value"))
    one.produce(plain, ("b", "2"))
    one.sleep(2 * CLEANUP_S)
    second = one.backup()
    assert ("deleted", "value") in pairs(one, first, "compacted")
    assert pairs(one, second, "compacted") == [("kept", "value"), ("last", "value")]
    assert pairs(one, second, "plain") == [("a", "1"), ("b", "2")]
    assert second.manifest.partitions[1].pieces[0] == first.manifest.partitions[1].pieces[0]
    third = one.backup()
    assert third.manifest.partitions == second.manifest.partitions
    assert third.read_bytes == sum(piece.size for piece in third.manifest.state)


def test_an_increment_drops_deleted_records_and_those_of_a_topic_that_was_created_again(one):
    trimmed = one.create_topic("trimmed", (1,))
    again = one.create_topic("again", (1,))
    one.produce(trimmed, ("a", "1"), ("b", "2"))
    one.produce(again, ("old", "1"))
    one.backup()
    one.produce(trimmed, ("c", "3"))
    one.backup()
    one.propose(DeleteBefore(*trimmed, one.brokers[1].topics.partitions[trimmed].leader_epoch, 1))
    one.propose(DropTopic(again[0]))
    one.produce(one.create_topic("again", (1,)), ("new", "1"))
    result = one.backup()
    assert pairs(one, result, "trimmed") == [("b", "2"), ("c", "3")]
    assert pairs(one, result, "again") == [("new", "1")]


def test_a_transaction_that_is_decided_during_a_backup_neither_waits_nor_is_in_it(three):
    keys = [three.create_topic(f"t{node}", (node,)) for node in (2, 3)]
    commit(three, "before", 7, keys)
    three.before("ReadCuts", lambda: None)
    three.before("ReadCuts", lambda: commit(three, "between the calls to two leaders", 8, keys))
    manifest = three.backup().manifest
    for name in ("t2", "t3"):
        assert [(header(each).producer, header(each).is_control) for each in three.batches(manifest, name)] == [(7, 0), (7, 1)]


def test_a_backup_continues_from_other_replicas_when_a_node_dies(three):
    key = three.create_topic("t", (2, 3, 1))
    three.produce(key, ("a", "1"), ("b", "2"))
    three.files("PUT", "/file", "CREATE", CONTENT, at=2)

    def fail_over():
        three.cluster.hosts[1].power_cut()
        three.until(lambda: three.brokers[1].topics.partitions[key].leader == 3)
        three.until(lambda: three.brokers[3].partitions[key].leader_state is not None)
        three.produce(key, ("c", "3"))

    three.before("ReadBatches", fail_over)
    result = three.backup()
    assert pairs(three, result, "t") == [("a", "1"), ("b", "2")]
    assert CONTENT[:1000] in three.stored(result.manifest.blocks[0].pieces)


def test_an_offline_partition_fails_the_backup_while_transactions_commit(three):
    three.create_topic("lonely", (3,))
    key = three.create_topic("t", (1, 2))
    three.cluster.hosts[2].power_cut()
    three.before("ReadCuts", lambda: commit(three, "during the backup", 7, [key]))
    with pytest.raises(BackupError, match=r"partitions have no leader \(lonely-0\)"):
        three.backup()
    assert not three.is_held() and not three.repository.names() and not three.repository.entries("locks")
    assert not list(three.cluster.nodes["n1"].backups.machine.backups)


def test_a_client_that_stops_renewing_loses_its_lease_and_cannot_complete(one):
    one.produce(one.create_topic("t", (1,)), ("a", "1"))

    def hang():
        one.sleep(LEASE_MS / 1000 - 5)
        assert one.is_held()
        one.until(lambda: not one.is_held(), 10)

    one.before("backup/renew", hang)
    with pytest.raises(AdminError, match="has ended"):
        one.backup()
    assert not one.repository.names()
    (row,) = one.cluster.nodes["n1"].backups.machine.backups
    assert (row.location, row.is_complete) == (one.repository.location, False)


def test_a_begin_whose_response_is_lost_leaves_no_lease(one):
    def lose():
        raise OutcomeUnknown("no response")

    for _ in range(RUNNING_MAX):
        one.before("response to backup/begin", lose)
    name = one.backup().manifest.name
    assert [(row.name, row.expires_ms) for row in one.cluster.nodes["n1"].backups.machine.backups] == [(name, 0)]


def test_a_snapshot_of_the_node_is_not_disturbed_and_the_backup_starts_over(one):
    replica = one.cluster.nodes["n1"].member.replica
    begun = []

    class Interrupter(BaseLogListener):
        def applied(self, index, command, outcome):
            if not begun:
                begun.append(replica.snapshots.creator.begin())

    replica.subscribe(one.cluster.nodes["n1"].backups.machine.ID, Interrupter())
    one.before("backup/begin", lambda: None)
    one.before("backup/begin", lambda: None)
    name = one.backup().manifest.name
    assert begun[0].done() and begun[0].exception() is None
    assert [(row.name, row.is_complete) for row in one.cluster.nodes["n1"].backups.machine.backups] == [(name, True)]


def test_a_prune_waits_for_a_running_backup_and_a_full_backup_repairs_damage(one):
    one.files("PUT", "/file", "CREATE", CONTENT)
    first = one.backup().manifest

    def try_to_prune():
        with pytest.raises(BackupError, match="a backup is running"):
            prune(one.repository, 1)

    piece = first.blocks[0].pieces[0]
    one.repository.write(object_path(piece.sha256), bytes(piece.size))
    assert Verifier(one.repository).problems(first)
    one.before("ReadBlock", try_to_prune)
    second = one.backup(is_full=True).manifest
    assert Verifier(one.repository).check([first.name, second.name]) == {first.name: [], second.name: []}


@pytest.mark.parametrize("is_copy", [False, True], ids=["unrelated", "a restored copy"])
def test_a_folder_whose_newest_backup_is_of_another_cluster_with_the_same_name_is_refused(one, is_copy):
    """In k3s-io/k3s#9866, the retention of one server deleted the snapshots that others had written to the same folder."""
    own = one.backup().manifest
    one.repository.write_manifest(replace(own, name="20240101T000000.000Z-00000000"))
    if not is_copy:
        one.repository.remove(f"backups/{own.name}.json")
    objects = one.repository.object_sizes()
    with pytest.raises(BackupError, match="no record of 20240101T"):
        one.backup()
    assert one.repository.object_sizes() == objects  # nothing of this cluster is left in the other's folder
    one.backup(is_full=True)
    assert one.backup().manifest.name == one.repository.names()[-1]


def test_a_backup_with_a_clock_that_was_ahead_does_not_stay_the_newest(one):
    """In restic/restic#21956, a snapshot with a date in the future counted as the latest."""
    clock = one.cluster.hosts[0].clock
    clock.jump(10**10)
    ahead = one.backup().manifest.name
    clock.jump(-(10**10))
    later = one.backup().manifest.name
    assert prune(one.repository, 1)[:2] == ([later], [ahead])


def test_a_backup_whose_lock_was_deleted_for_a_prune_does_not_complete(one):
    """In restic/restic#2452 and #3182, `unlock` let a prune run beside another command."""
    first = one.backup().manifest.name
    one.files("PUT", "/file", "CREATE", CONTENT)
    objects = one.repository.object_sizes()

    def unlock_and_prune():
        wait_for(lambda: one.repository.object_sizes() != objects)  # another thread uploads the state
        for name in one.repository.entries("locks"):
            one.repository.remove(f"locks/{name}")
        assert prune(one.repository, 1).freed_bytes

    one.before("ReadBlock", unlock_and_prune)
    with pytest.raises(BackupError, match="lock of this backup was deleted"):
        one.backup()
    assert Verifier(one.repository).check(one.repository.names()) == {first: []}


def test_two_backups_at_once_are_both_intact(one):
    """In velero-io/velero#7625, the end of one backup deleted what a second one still needed."""
    one.files("PUT", "/file", "CREATE", CONTENT)

    def delete_and_back_up():
        one.files("DELETE", "/file", "DELETE")
        assert not one.backup().manifest.blocks
        one.sleep(CLEANUP_S)

    one.before("ReadBlock", delete_and_back_up)
    assert CONTENT[:1000] in one.stored(one.backup().manifest.blocks[0].pieces)
    one.backup()
    assert list(Verifier(one.repository).check(one.repository.names()).values()) == [[], [], []]


def test_each_piece_of_the_state_counts_as_progress(one):
    reports = []
    manifest = one.backup(progress=lambda *report: reports.append(report)).manifest
    assert len({done for step, done, _ in reports if step == "copying the state"}) == len(manifest.state)
