"""Verifying, pruning and restoring without a cluster, in a folder and in another fsspec file system."""

from __future__ import annotations

import errno
import time
import tracemalloc
from typing import ClassVar

import fsspec
import pytest
from fsspec.implementations.memory import MemoryFileSystem
from msgspec.structs import replace

from loggos.backups.capture.session import SourceError
from loggos.backups.capture.take_backup import _publish, check_batches
from loggos.backups.messages import CHUNK_LENGTH, BackupError
from loggos.backups.repository.manifest import BatchPiece, BlockEntry, Manifest, PartitionEntry
from loggos.backups.repository.repository import Repository, object_path
from loggos.backups.repository.repository_lock import LOCK_REFRESH_S, LOCK_STALE_S, RepositoryLock
from loggos.backups.repository.verify_and_prune import Verifier, prune
from loggos.backups.restore.from_backup import Restore
from loggos.backups.restore.recovery import offline_registry
from loggos.backups.stores.store import without_credentials
from loggos.base.errors import ConfigError
from loggos.base.ids import Slot, Stamps
from loggos.cli.backup import verify
from loggos.cli.connection import AdminOptions
from loggos.cli.exit_codes import CommandError
from loggos.files.state_machine import FILES
from loggos.host.environment import HostEnvironment
from loggos.host.loop import run
from loggos.node.config import NodeConfig, SecurityConfig
from loggos.node.disaster_recovery import read_state
from loggos.node.membership.saved_members import MemberRecord
from loggos.node.membership.saved_members_store import record_store
from loggos.node.startup import check_data_directory
from loggos.security.state_machine import USERS
from loggos.storage.identity import RESTORING
from loggos.streams.backup import PartitionCut
from loggos.streams.log.store import PartitionStore
from loggos.streams.state_machine import STREAMS
from loggos.streams.topics.table_rows import PartitionRow, Setting, Topic
from tests.cli.kit import loggos
from tests.streams.log.test_compaction import batch_of

NAMES = [f"2026010{day}T000000.000Z-00000000" for day in (1, 2, 3)]
TOPIC = bytes(16)


@pytest.fixture(params=["folder", "memory"])
def repository(request, tmp_path):
    return Repository(f"{'memory://' * (request.param == 'memory')}{tmp_path}/objects/backups")


def store(repository, data):
    piece = repository.piece_of(data)
    repository.write_piece(piece, data)
    return piece


def add_backup(repository, name, *contents, state=(), partitions=(), unsaved=()):
    blocks = [BlockEntry(number, [store(repository, data)]) for number, data in enumerate(contents)]
    warnings = dict.fromkeys(unsaved, f"a warning of {name}")
    manifest = Manifest(name, "orders", "1.0", 1, 1_000, False, list(state), list(partitions), blocks, unsaved=warnings)
    repository.write_manifest(manifest)
    return manifest


def test_verify_names_missing_changed_and_truncated_files(repository):
    pieces = [block.pieces[0] for block in add_backup(repository, NAMES[0], b"missing", b"changed", b"truncated").blocks]
    add_backup(repository, NAMES[1], b"intact")
    add_backup(repository, NAMES[2], b"intact")
    repository.remove(object_path(pieces[0].sha256))
    repository.write(object_path(pieces[1].sha256), b"chanced")
    repository.write(object_path(pieces[2].sha256), b"trunc")
    path = f"backups/{NAMES[2]}.json"
    repository.write(path, repository.read(path).replace(b"orders", b"ordure"))
    first, second, third = Verifier(repository).check(repository.names()).values()
    assert [problem.split(" ", 1)[1] for problem in first] == ["is missing", "fails its checksum", "fails its checksum"]
    assert not second and "manifest" in third[0]


def test_prune_keeps_shared_objects_and_removes_what_failed_backups_left(repository):
    add_backup(repository, NAMES[0], b"old", b"shared")
    add_backup(repository, NAMES[1], b"shared", b"recent")
    store(repository, b"orphan")
    repository.write("objects/notes.txt", b"not ours")
    assert prune(repository, 1, is_dry_run=True) == ([NAMES[1]], [NAMES[0]], len(b"old" + b"orphan"))
    assert len(repository.object_sizes()) == 4
    prune(repository, 1)
    assert Verifier(repository).check(repository.names()) == {NAMES[1]: []}
    assert len(repository.object_sizes()) == 2 and repository.read("objects/notes.txt")


@pytest.mark.parametrize("damaged", ["manifest", "object"])
def test_prune_deletes_nothing_if_a_backup_to_keep_is_damaged(repository, damaged):
    add_backup(repository, NAMES[0], b"old")
    (piece,) = add_backup(repository, NAMES[1], b"recent").pieces()
    repository.write(f"backups/{NAMES[1]}.json" if damaged == "manifest" else object_path(piece.sha256), b"{")
    with pytest.raises(BackupError, match="nothing was deleted"):
        prune(repository, 1)
    assert not Verifier(repository).check([NAMES[0]])[NAMES[0]]


def test_a_lock_excludes_the_other_kind_until_its_holder_has_given_up(repository):
    add_backup(repository, NAMES[0])
    now_s = [1_000_000]
    repository.clock = lambda: now_s[0]
    with RepositoryLock(repository, "prune"), pytest.raises(BackupError, match="a prune is running"):
        RepositoryLock(repository, "backup").__enter__()
    with RepositoryLock(repository, "backup") as stalled, RepositoryLock(repository, "backup"):
        now_s[0] += LOCK_STALE_S - 1
        with pytest.raises(BackupError, match="a backup is running"):
            prune(repository, 1)
        now_s[0] += LOCK_STALE_S
        prune(repository, 1)
        with pytest.raises(BackupError, match="was deleted"):
            stalled.refresh()
    assert not repository.entries("locks")


def test_a_lock_that_is_refreshed_lasts_and_keeps_two_files(repository):
    add_backup(repository, NAMES[0])
    now_s = [1_000_000]
    repository.clock = lambda: now_s[0]
    with RepositoryLock(repository, "backup") as lock:
        for step_s in (LOCK_REFRESH_S + 1, 2 * LOCK_STALE_S, -10 * LOCK_STALE_S):
            now_s[0] += step_s
            lock.refresh()
            assert len(repository.entries("locks")) == 2
            with pytest.raises(BackupError, match="a backup is running"):
                prune(repository, 1)
    assert not repository.entries("locks")


class ObservedRepository(Repository):
    """Calls `on_changed(path)` after each write and each deletion."""

    def __init__(self, url, on_changed):
        super().__init__(url)
        self._on_changed = on_changed

    def write(self, path, data):
        super().write(path, data)
        self._on_changed(path)

    def remove(self, path):
        super().remove(path)
        self._on_changed(path)


def test_a_prune_stops_deleting_when_a_backup_whose_clock_is_ahead_has_deleted_its_lock(tmp_path):
    url = f"memory://{tmp_path}"
    ahead = Repository(url, lambda: time.time() + 2 * LOCK_STALE_S)
    add_backup(ahead, NAMES[0], b"reused")
    add_backup(ahead, NAMES[1], b"recent")

    def back_up(path):
        if path == f"backups/{NAMES[0]}.json":
            with RepositoryLock(ahead, "backup"):
                add_backup(ahead, NAMES[2], b"reused")

    with pytest.raises(BackupError, match="lock of this prune was deleted"):
        prune(ObservedRepository(url, back_up), 1)
    assert Verifier(ahead).check(ahead.names()) == {NAMES[1]: [], NAMES[2]: []}


def test_a_backup_that_a_prune_has_kept_is_not_deleted_for_its_lost_lock(tmp_path):
    url = f"memory://{tmp_path}"
    ahead = Repository(url, lambda: time.time() + 2 * LOCK_STALE_S)
    manifest = replace(add_backup(ahead, NAMES[0], b"data"), name=NAMES[1])
    repository = ObservedRepository(url, lambda path: path.startswith("backups/") and ahead.names() and prune(ahead, 1))
    with RepositoryLock(repository, "backup") as lock, pytest.raises(BackupError, match="lock of this backup was deleted"):
        _publish(manifest, repository, lock)
    assert Verifier(ahead).check(ahead.names()) == {NAMES[1]: []}


class FullStore(MemoryFileSystem):
    """Has no space for a single byte."""

    @classmethod
    def _strip_protocol(cls, path):
        return super()._strip_protocol(path.removeprefix("full://"))

    def pipe_file(self, path, value, **options):
        if value:
            raise OSError(errno.ENOSPC, "No space left on device")
        super().pipe_file(path, value, **options)


def test_a_prune_frees_a_full_disk_and_a_dry_run_needs_no_lock(tmp_path):
    """In restic/restic#1153 and #3464, a prune and even its dry run failed because they could not write a lock."""
    repository = Repository(f"memory://{tmp_path}")
    add_backup(repository, NAMES[0], b"old")
    add_backup(repository, NAMES[1], b"recent")
    with RepositoryLock(repository, "backup"):
        assert prune(repository, 1, is_dry_run=True).freed_bytes == len(b"old")
    fsspec.register_implementation("full", FullStore, clobber=True)
    full = Repository(f"full://{tmp_path}")
    with pytest.raises(BackupError, match="No space left"):
        store(full, b"more")
    assert prune(full, 1).freed_bytes == len(b"old")


def test_verify_does_not_report_a_backup_that_is_pruned_meanwhile(repository):
    add_backup(repository, NAMES[0], b"old", b"older")
    add_backup(repository, NAMES[1], b"recent")
    assert Verifier(repository, lambda *progress: prune(repository, 1)).check(NAMES[:2]) == {NAMES[1]: []}
    assert "does not exist" in Verifier(repository).check(NAMES[:1])[NAMES[0]][0]


class PrunedStore(MemoryFileSystem):
    """Just before an object is read, another backup completes and a prune deletes the earlier ones."""

    @classmethod
    def _strip_protocol(cls, path):
        return super()._strip_protocol(path.removeprefix("pruned://"))

    def cat_file(self, path, **options):
        root, is_object, _ = path.partition("/objects/")
        if is_object:
            add_backup(Repository(f"memory://{root}"), NAMES[1], b"recent")
            prune(Repository(f"memory://{root}"), 1)
        return super().cat_file(path, **options)


def test_the_verify_command_fails_if_a_prune_has_deleted_every_backup_that_it_was_verifying(tmp_path):
    add_backup(Repository(f"memory://{tmp_path}"), NAMES[0], b"old")
    fsspec.register_implementation("pruned", PrunedStore, clobber=True)
    with pytest.raises(CommandError, match="a prune has deleted every backup"):
        verify(AdminOptions(), f"pruned://{tmp_path}")


@pytest.mark.parametrize("folder", ["objects/moved", "objects/copy/objects"])
def test_files_in_other_folders_neither_count_as_objects_nor_are_deleted(repository, folder):
    add_backup(repository, NAMES[0], b"old")
    (piece,) = add_backup(repository, NAMES[1], b"recent").pieces()
    elsewhere = f"{folder}/{piece.sha256[:2]}"
    repository.write(f"{elsewhere}/{piece.sha256}", b"recent")
    repository.write(f"{elsewhere}/.{piece.sha256}.tmp", b"not ours")
    repository.remove(object_path(piece.sha256))
    assert not repository.unfinished_objects()
    with pytest.raises(BackupError, match="nothing was deleted"):
        prune(repository, 1)


class RefusingStore(MemoryFileSystem):
    """Fails like a cloud store without credentials, whose errors are not OSErrors."""

    def __init__(self, **options):
        super().__init__()
        if options.get("is_unreachable"):
            raise RuntimeError("no session")

    @staticmethod
    def _get_kwargs_from_urls(url):
        return {"is_unreachable": "unreachable" in url}

    def ls(self, path, **options):
        raise RuntimeError("no credentials\nfor https://ann:secret@host/")


def test_any_error_of_a_store_is_one_line_without_credentials():
    fsspec.register_implementation("refusing", RefusingStore, clobber=True)
    with pytest.raises(BackupError, match=r"cannot list backups in .*: no credentials for https://host/$"):
        Repository("refusing://bucket").names()
    with pytest.raises(ConfigError, match="no session"):
        Repository("refusing://unreachable")


class BucketStore(MemoryFileSystem):
    """Like s3fs, it takes all that precedes the first slash for the bucket, and `makedirs` would create that."""

    protocol = ("s3", "bucket")
    made: ClassVar[list[str]] = []

    def makedirs(self, path, exist_ok=False):
        self.made.append(path)

    def pipe_file(self, path, value, **options):
        raise FileNotFoundError(f'no bucket "{path.split("/")[2]}"? See https://host/path?Signature=secret for more')


def test_a_bucket_is_never_created_and_a_password_in_its_name_is_not_shown():
    """In restic/restic#2241, the password in a repository's URL was printed."""
    fsspec.register_implementation("bucket", BucketStore, clobber=True)
    with pytest.raises(BackupError, match=r'in bucket://b/x: no bucket "key:\*\*\*@b"\? See https://host/path for more$'):
        Repository("bucket://key:secret@b/x").write("locks/lock", b"")
    assert not BucketStore.made


@pytest.mark.parametrize("password", ["sec/ret", "/secret", "12/secret", "sec?ret", "sec#ret", "sec::ret", "sec@r/et"])
def test_a_password_that_would_be_parsed_as_a_host_or_a_path_is_refused(password):
    with pytest.raises(ConfigError, match=r"^the URL of the backup seems to have a password"):
        Repository(f"memory://key:{password}@bucket/loggos")


@pytest.mark.parametrize("url", ["s3:bucket/loggos", "s3:/bucket", "ann@host:/backups"])
def test_a_mistyped_url_is_not_taken_for_a_local_folder(url):
    with pytest.raises(ConfigError, match="lacks //"):
        Repository(url)


def test_a_location_has_no_credentials():
    assert without_credentials("sftp://ann:p@ss@host/backups?token=t") == "sftp://host/backups"


@pytest.mark.parametrize(
    ("base", "epochs", "complaint"),
    [(0, ((2, 0),), "differs"), (1, ((1, 0),), "differs"), (0, ((1, 0), (2, 1)), "differs"), (0, ((1, 0),), "damaged")],
    ids=["another epoch", "a gap", "a tail that the leader lacks", "a flipped bit"],
)
def test_batches_that_are_not_the_leaders_are_rejected(base, epochs, complaint):
    data = batch_of([("a", "1"), ("b", "2")], base=base)
    data[-1] ^= complaint == "damaged"
    with pytest.raises(SourceError, match=complaint):
        check_batches(bytes(data), PartitionCut(TOPIC, 0, "t", (1,), 0, 10, epochs, 0, 0), 0, is_compacted=False)


# --- restoring ------------------------------------------------------------------------------------------------------------------


def backup_of_topic(repository, bases, value="value"):
    """A backup with one partition, which has a batch of one record at each of these offsets."""
    registry = offline_registry()
    registry.slot, registry.stamps = Slot(1), Stamps(1_000, 1_000, 5)
    topics = registry.machines[STREAMS].topics
    topics.topics.put(Topic(TOPIC, "t", 1, (Setting("segment.ms", "1000"),)))
    topics.partitions.put(PartitionRow(TOPIC, 0, (4, 5, 6), ()))
    state = store(repository, b"".join(CHUNK_LENGTH.pack(len(chunk)) + chunk for chunk in registry.snapshot()))
    pieces = []
    for base in bases:
        piece = store(repository, bytes(batch_of([("key", value)], time_ms=1_000 * base, base=base)))
        pieces.append(BatchPiece(piece.sha256, piece.size, base, base + 1, 1))
    return add_backup(
        repository, NAMES[0], state=[state], partitions=[PartitionEntry(TOPIC, 0, "t", 2, bases[-1] + 1, 1, pieces)]
    )


def node(data, **changes):
    return replace(NodeConfig(1, {"1": "127.0.0.1:1"}, str(data), services={"streams": {}}), **changes)


def restore(repository, manifest, config):
    work = Restore(repository, manifest)
    work.load()
    work.write(config)


def restored_state(data):
    async def read():
        env = HostEnvironment(data)
        registry = offline_registry()
        await read_state(env.disk, registry)
        await env.close()
        return registry

    return run(read)


def restored_topics(data):
    return restored_state(data).machines[STREAMS].topics


def test_a_compacted_partition_keeps_its_offsets_across_segments(tmp_path):
    repository = Repository(str(tmp_path / "backups"))
    restore(repository, backup_of_topic(repository, [3, 4, 9, 20]), node(tmp_path / "data"))

    async def opened():
        env = HostEnvironment(tmp_path / "data" / "data")
        partitions = PartitionStore(env)
        await partitions.open()
        await env.close()
        return partitions.log(TOPIC, 0)

    log = run(opened)
    assert (log.start, log.end, [segment.base for segment in log.segments]) == (2, 21, [2, 5, 10])


def test_two_restores_of_one_backup_issue_different_lock_tokens_and_ids(tmp_path):
    repository = Repository(str(tmp_path / "backups"))
    manifest = backup_of_topic(repository, [2])
    counters = []
    for name in "ab":
        restore(repository, manifest, node(tmp_path / name))
        state = restored_state(tmp_path / name)
        counters.append((state.index, state.machines[FILES].ids.last, state.machines[STREAMS].topics.counters["producers"].value))
    assert all(manifest.index < first < second for first, second in zip(*counters, strict=True))


@pytest.mark.parametrize("moved", [0, 1, 2, 3])
def test_no_node_starts_from_an_interrupted_restore_and_running_it_again_completes_it(tmp_path, moved):
    """In gardener/etcd-backup-restore#58, etcd started from a restore that had failed half way."""
    repository = Repository(str(tmp_path / "backups"))
    manifest = backup_of_topic(repository, [2])
    data = tmp_path / "node1"
    work = Restore(repository, manifest)
    work.load()
    with pytest.raises(ZeroDivisionError):
        work.write(node(data), lambda: 1 / 0)
    for name in ["snapshots", "data", "identity.json"][moved:]:
        (data / name).rename(data / RESTORING / name)
    (data / "lost+found").mkdir()

    async def start():
        env = HostEnvironment(data)
        try:
            await check_data_directory(node(data), env.disk)
        finally:
            await env.close()

    with pytest.raises(ConfigError, match="has not finished: run it again"):
        run(start)
    restore(repository, manifest, node(data))
    run(start)
    assert sorted(path.name for path in data.iterdir()) == ["data", "identity.json", "lost+found", "snapshots"]
    assert restored_topics(data).named("t")
    with pytest.raises(ConfigError, match="is not empty"):
        restore(repository, manifest, node(data))


def test_a_restore_never_deletes_the_data_of_a_node_that_has_run(tmp_path):
    repository = Repository(str(tmp_path / "backups"))
    for name in (RESTORING, "journal", "data"):
        (tmp_path / "node" / name).mkdir(parents=True)
    with pytest.raises(ConfigError, match="it contains journal"):
        restore(repository, backup_of_topic(repository, [2]), node(tmp_path / "node"))
    assert (tmp_path / "node" / "data").exists()


@pytest.mark.parametrize("is_enforced", [False, True])
def test_a_cluster_that_enforced_security_does_so_on_all_nodes_after_a_restore(tmp_path, is_enforced):
    repository = Repository(str(tmp_path / "backups"))
    manifest = replace(backup_of_topic(repository, [2]), is_secured=True, is_enforced=is_enforced)
    security = SecurityConfig("enforced" if is_enforced else "mixed", str(tmp_path / "s"))
    restore(repository, manifest, node(tmp_path / "data", security=security))
    assert restored_state(tmp_path / "data").machines[USERS].is_enforced == is_enforced


@pytest.mark.parametrize(("voters", "replicas"), [((1,), 1), ((1, 2), 2), ((1, 2, 3, 4, 5), 3)])
def test_a_partition_keeps_its_replication_factor_on_any_number_of_nodes(tmp_path, voters, replicas):
    repository = Repository(str(tmp_path / "backups"))
    config = node(tmp_path / "data", id=voters[-1], voters={str(each): f"127.0.0.1:{each}" for each in voters})
    restore(repository, backup_of_topic(repository, [2]), config)
    (row,) = restored_topics(tmp_path / "data").partitions
    assert (row.replication_factor, len(row.assigned), row.in_sync) == (3, replicas, (config.id,))
    assert config.id in row.replicas and set(row.replicas) <= set(voters)


def test_a_restore_holds_only_a_few_pieces_in_memory(tmp_path):
    repository = Repository(str(tmp_path / "backups"))
    manifest = backup_of_topic(repository, range(2, 122), "x" * 250_000)
    tracemalloc.start()
    try:
        restore(repository, manifest, node(tmp_path / "data"))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < manifest.size / 4


def test_a_node_forgets_the_members_of_its_former_cluster(tmp_path):
    repository = Repository(str(tmp_path / "backups"))
    config = node(tmp_path / "data", voters={}, address="127.0.0.1:1", security=SecurityConfig("enforced", str(tmp_path / "s")))
    record_store(config).write(MemberRecord(77, 1, joined=5, is_removed=True))
    restore(repository, backup_of_topic(repository, [2]), config)
    assert record_store(config).read() == MemberRecord(0, 1)


def test_a_restore_deletes_the_records_of_all_former_members_from_the_secrets_that_the_others_copy(tmp_path):
    repository = Repository(str(tmp_path / "backups"))
    config = node(tmp_path / "data", security=SecurityConfig("enforced", str(tmp_path / "s")))
    stores = [record_store(replace(config, id=number)) for number in (1, 2)]
    for number, store in enumerate(stores, 1):
        store.write(MemberRecord(77, number))
    restore(repository, backup_of_topic(repository, [2]), config)
    assert [store.read() for store in stores] == [None, None]


def test_a_restore_that_cannot_succeed_touches_nothing(tmp_path):
    repository = Repository(str(tmp_path / "backups"))
    manifest = backup_of_topic(repository, [2, 3])
    config = node(tmp_path / "data")
    cases = {
        "does not list": (replace(manifest, partitions=[]), config),
        "would admit everyone": (replace(manifest, is_secured=True), config),
        'to "enforced"': (replace(manifest, is_enforced=True), replace(config, security=SecurityConfig("mixed", "secrets"))),
        "set the clock": (replace(manifest, wall_ms=int(time.time() + 3_600) * 1000), config),
        "does not serve": (manifest, replace(config, services={})),
        "not a voter": (manifest, replace(config, id=2, learners={"2": "127.0.0.1:2"})),
        "is not empty": (manifest, replace(config, data=str(tmp_path))),
    }
    for complaint, case in cases.items():
        with pytest.raises((BackupError, ConfigError), match=complaint):
            restore(repository, *case)
    repository.remove(object_path(manifest.partitions[0].pieces[-1].sha256))
    with pytest.raises(BackupError, match="is missing"):
        restore(repository, manifest, config)
    assert not (tmp_path / "data").exists()


@pytest.mark.process
def test_the_commands_restore_a_configured_node_and_report_damage(tmp_path):
    url = str(tmp_path / "backups")
    repository = Repository(url)
    manifest = backup_of_topic(repository, [2])
    damaged = add_backup(repository, NAMES[1], b"lost")
    repository.remove(object_path(next(damaged.pieces()).sha256))
    config = tmp_path / "node.toml"
    config.write_text(f'id = 2\ndata = "{tmp_path}/data"\n[voters]\n1 = "127.0.0.1:1"\n2 = "127.0.0.1:2"\n[streams]\n[files]\n')
    report = loggos("backup", "verify", url, code=1).stdout.decode()
    assert f"{manifest.name}: intact" in report and f"{damaged.name}: CANNOT BE RESTORED" in report
    assert b"Nothing was restored" in loggos("restore", url, "--config", str(config), code=1).stderr
    assert b"Start nodes 1 with empty" in loggos("restore", url, "--config", str(config), "--backup", manifest.name).stdout
    assert [row.in_sync for row in restored_topics(tmp_path / "data").partitions] == [(2,)]


def test_a_lock_that_was_left_under_a_clock_that_was_ahead_is_abandoned(repository):
    """In restic/restic#3219, the lock of a killed prune stopped all backups for a month."""
    repository.write(f"locks/prune-{int(time.time()) + 1_000 * LOCK_STALE_S}-{'0' * 16}", b"")
    with RepositoryLock(repository, "backup"):
        assert len(repository.entries("locks")) == 1


def test_the_last_verified_backup_is_pruned_only_after_another_has_passed(repository):
    """In velero-io/velero#9061, the last good backup expired."""
    add_backup(repository, NAMES[0], b"old")
    repository.write(f"verified/{NAMES[0]}", b"")
    (piece,) = add_backup(repository, NAMES[1], b"recent").pieces()
    repository.write(object_path(piece.sha256), b"rotten")
    with pytest.raises(BackupError, match="nothing was deleted"):
        prune(repository, 1)
    assert repository.names() == NAMES[:2]
    store(repository, b"recent")
    prune(repository, 1)
    assert repository.names() == repository.entries("verified") == [NAMES[1]]
