"""Parallel transfers, locks without the right to delete, and the order of a prune's steps."""

from __future__ import annotations

import threading
from contextlib import ExitStack

import pytest

from loggos.backups.messages import PIECE_BYTES, BackupError
from loggos.backups.repository.repository import Repository
from loggos.backups.repository.repository_lock import LOCK_REFRESH_S, LOCK_STALE_S, RepositoryLock
from loggos.backups.repository.verify_and_prune import Verifier, prune
from loggos.backups.stores.store import DeleteDeniedError, StoreUnavailableError
from loggos.backups.stores.transfers import MAX_BYTES, MAX_TRANSFERS, in_order
from loggos.base.errors import ConfigError
from tests.backups.simulated import simulated
from tests.backups.test_repository import NAMES, add_backup

DEADLINE_S = 60


@pytest.mark.parametrize(("size", "width"), [(1, MAX_TRANSFERS), (PIECE_BYTES, MAX_BYTES // PIECE_BYTES), (2 * MAX_BYTES, 1)])
def test_a_read_ahead_is_parallel_ordered_and_bounded(size, width):
    together = threading.Barrier(width, timeout=DEADLINE_S)
    items = iter(range(3 * width))

    def work(item):
        if item < width:
            together.wait()
        return item

    results = in_order(work, items, lambda item: size)
    assert next(results) == 0 and items.__length_hint__() == 2 * width - 1
    assert list(results) == list(range(1, 3 * width))


def test_a_backup_uploads_in_parallel_and_fails_if_its_last_upload_does(tmp_path):
    together = threading.Barrier(2, timeout=DEADLINE_S)

    class Failing(Repository):
        def write_piece(self, piece, data):
            together.wait()
            if b"the record" in data:
                raise StoreUnavailableError("the store is down")
            super().write_piece(piece, data)

    with simulated(1, tmp_path) as one:
        one.produce(one.create_topic("orders", (1,)), ("key", "the record"))
        one.repository = Failing(str(tmp_path))
        with pytest.raises(StoreUnavailableError):
            one.backup()
    assert not one.repository.names() and not one.repository.entries("locks")


class AppendOnly(Repository):
    def remove(self, path):
        raise DeleteDeniedError("Access Denied")


def test_without_the_right_to_delete_a_backup_ends_an_abandoned_lock_and_refreshes_its_own(tmp_path):
    now_s = [1_000_000]
    owner, appender = (kind(f"memory://{tmp_path}", lambda: now_s[0]) for kind in (Repository, AppendOnly))
    add_backup(owner, NAMES[0])
    with ExitStack() as locks:
        stalled = locks.enter_context(RepositoryLock(owner, "prune"))
        now_s[0] += LOCK_STALE_S + 1
        lock = locks.enter_context(RepositoryLock(appender, "backup"))
        with pytest.raises(BackupError, match="was deleted"):
            stalled.check()
        for _ in range(4):
            now_s[0] += LOCK_REFRESH_S + 1
            lock.refresh()
        with pytest.raises(BackupError, match="a backup is running"):
            prune(owner, 1)
    prune(owner, 1)
    assert not owner.entries("locks")


def test_a_prune_syncs_the_manifests_before_it_deletes_any_and_before_it_deletes_objects(tmp_path):
    steps = []

    class Recording(Repository):
        def remove(self, path):
            steps.append(f"delete in {path.partition('/')[0]}")
            super().remove(path)

        def sync(self, directory):
            steps.append(f"sync {directory}")
            super().sync(directory)

    repository = Recording(str(tmp_path))
    for name in NAMES[:2]:
        add_backup(repository, name, name.encode())
    prune(repository, 1)
    assert steps == ["sync backups", "delete in backups", "sync backups", "delete in objects", "delete in locks"]


def test_a_prune_keeps_the_named_backups_with_their_data(tmp_path):
    repository = Repository(f"memory://{tmp_path}")
    for name in NAMES:
        add_backup(repository, name, name.encode())
    assert prune(repository, 1, also_keep=[NAMES[0], "gone"]).removed == [NAMES[1]]
    assert Verifier(repository).check(repository.names()) == {NAMES[0]: [], NAMES[2]: []}


@pytest.mark.parametrize("value", ["soon", "nan", 0, 601, None])
def test_an_invalid_timeout_is_refused(tmp_path, value):
    with pytest.raises(ConfigError, match="LOGGOS_STORE_TIMEOUT_S"):
        Repository(str(tmp_path), options={"timeout_s": value})


def test_known_hosts_may_begin_with_a_byte_order_mark(tmp_path):
    from loggos.backups.stores.store_sftp import host_keys

    (tmp_path / "hosts").write_text("@revoked store ssh-ed25519 OLD\nstore ssh-ed25519 OLD\nstore ssh-rsa KEY\n", "utf-8-sig")
    assert host_keys({"host": "store", "known_hosts": tmp_path / "hosts"}) == ["ssh-rsa KEY"]
