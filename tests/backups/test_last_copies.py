"""A prune keeps the last backup, and the last verified one, that has saved each database and volume."""

from itertools import product

import pytest

from loggos.backups.messages import BackupError
from loggos.backups.repository.repository import Repository, object_path
from loggos.backups.repository.verify_and_prune import prune
from tests.backups.test_repository import NAMES, add_backup


@pytest.fixture
def repository(tmp_path):
    return Repository(str(tmp_path / "backups"))


@pytest.mark.parametrize(
    ("backups", "kept"),
    [
        ("- - a a", [1, 3]),
        ("- a a ab ab", [0, 2, 4]),  # a lasting failure of one database does not cost the other its last backup
        ("- a b", [1, 2]),
        ("- * a", [0, 2]),
        ("- a * *", [0, 1, 3]),
        ("a ab -", [2]),
        ("- -/replaced a", [0, 1, 2]),  # its repair may have made it intact
        ("- -/missing a", [0, 2]),
        ("-/verified - - a/verified", [0, 2, 3]),
        ("a/verified a a", [2]),
        ("-/verified a/verified -", [2]),
        ("-/verified a -/replaced", [0, 1, 2]),
    ],
)
def test_prune_spares_the_last_backup_that_saved_each_workload(repository, backups, kept):
    """A word has the workloads that a backup could not save, with * for all, and then its state."""
    for day, word in enumerate(backups.split(), 1):
        unsaved, _, state = word.partition("/")
        name = f"2026010{day}T000000.000Z-00000000"
        (piece,) = add_backup(repository, name, name.encode(), unsaved=unsaved.strip("-")).pieces()
        if state == "missing":
            repository.remove(object_path(piece.sha256))
        elif state:
            repository.mark(state, name)
    names = repository.names()
    assert prune(repository, 1).kept == [names[at] for at in kept]


@pytest.mark.slow
def test_after_any_three_backups_each_workload_keeps_its_last_copy_and_its_last_verified_one(tmp_path):
    for number, history in enumerate(product(product(("", "a", "b", "*"), (False, True)), repeat=3)):
        repository = Repository(str(tmp_path / str(number)))
        for name, (unsaved, is_verified) in zip(NAMES, history, strict=True):
            add_backup(repository, name, unsaved=unsaved)
            if is_verified:
                repository.mark("verified", name)
        verified = repository.marked("verified")
        kept = prune(repository, 2).kept
        verified |= repository.marked("verified")
        for workload in "ab":
            copies = {name for name, (unsaved, _) in zip(NAMES, history, strict=True) if unsaved not in (workload, "*")}
            assert all(max(names) in kept for names in (copies, copies & verified) if names), history


@pytest.mark.parametrize(
    ("second_lacks", "mark", "also_keep", "third_lacks"),
    [("a", "", (), "a"), ("a", "", NAMES[1:], ""), ("", "replaced", NAMES[1:], "")],
)
def test_a_last_verified_copy_gives_way_only_to_an_intact_one(repository, second_lacks, mark, also_keep, third_lacks):
    add_backup(repository, NAMES[0], b"spared")
    add_backup(repository, NAMES[1], b"intact", unsaved=second_lacks)
    (piece,) = add_backup(repository, NAMES[2], b"changed", unsaved=third_lacks).pieces()
    repository.write(object_path(piece.sha256), b"chanced")
    for name in NAMES[:2]:
        repository.mark("verified", name)
    if mark:
        repository.mark(mark, NAMES[1])
    with pytest.raises(BackupError, match="the last verified backup stays"):
        prune(repository, 1, also_keep=also_keep)
    assert repository.names() == NAMES
