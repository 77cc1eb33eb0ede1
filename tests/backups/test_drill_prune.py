"""What a prune keeps for restore drills. tests/databases/postgres/test_drills.py has a database that exists."""

import pytest

from loggos.backups.repository.manifest import manifest_path
from loggos.backups.repository.repository import Repository
from loggos.backups.repository.tail import TailFile, tail_files
from loggos.backups.repository.verify_and_prune import prune
from loggos.backups.scheduled.drill import drilled_backups
from tests.backups.test_repository import add_backup

NAMES = [f"2026{day}T000000.000Z-00000000" for day in ("0101", "0301", "0320", "0321")]


@pytest.fixture
def repository(tmp_path):
    repository = Repository(str(tmp_path))
    for name in NAMES:
        add_backup(repository, name, name.encode())
    for name, database in zip(NAMES, "aab", strict=False):
        repository.write(f"drilled/{name}.{database}", b"")
    return repository


def test_a_deleted_database_holds_no_backup_and_leaves_no_mark(repository):
    assert prune(repository, 1, also_keep=drilled_backups(repository)).kept == NAMES[-1:]
    assert not repository.entries("drilled")


def test_each_database_holds_its_last_drilled_backup_while_the_newest_cannot_be_read(repository):
    repository.write(manifest_path(NAMES[-1]), b"damaged")
    assert drilled_backups(repository) == {NAMES[1], NAMES[2]}


def test_a_backup_beyond_keep_holds_the_wal_after_it_for_30_days(repository):
    for name in NAMES:
        repository.write(TailFile(1, name, 1, "00000002.history").path, b"")
    assert prune(repository, 1, also_keep=NAMES).kept == NAMES
    assert sorted(file.after for file in tail_files(repository)) == NAMES[1:]
