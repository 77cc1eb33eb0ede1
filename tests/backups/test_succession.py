"""An original and its restored copies share one store, and cannot reach each other."""

import shutil

import pytest
from msgspec.structs import replace

from loggos.backups.capture.store_claim import WATCH_MS, OutrankedError, claim_store, count_tail_files
from loggos.backups.repository.lines import name_at
from loggos.backups.repository.manifest import BlockEntry, Manifest
from loggos.backups.repository.repository import Repository
from loggos.backups.repository.tail import TailFile, tail_files
from loggos.backups.repository.verify_and_prune import Verifier, no_progress, prune
from loggos.backups.restore.backup_choice import choose_restore
from loggos.base.errors import ConfigError
from loggos.protocols.succession import Line, Origin, Original
from tests.backups.test_repository import store

HOUR_MS = 3_600_000


class World:
    def __init__(self, folder):
        self.folder = str(folder)
        self.now_ms = 1_700_000_000_000
        self.clusters = 0
        self.warnings = []

    def open(self):
        return Repository(self.folder, clock=lambda: self.now_ms / 1000)

    def restored_name(self, backup=""):
        self.warnings = []
        options = {"keys": (), "is_rehearsal": False, "is_latest": False}
        return choose_restore(self.open(), backup, no_progress, self.warnings.append, **options).manifest.name


class Cluster:
    def __init__(self, world, original=None):
        world.clusters += 1
        world.now_ms += 1_000
        self.world = world
        self.id = world.clusters
        self.history = list(original.history) if original else []
        self.origin = Origin()
        if original:
            shipped = count_tail_files(world.open(), [original.id])
            known = Original(cluster_ids=(original.id,), location=world.folder, tail_files=shipped)
            self.origin = Origin(world.open().lines().current().restored(world.now_ms), known)

    def claim(self):
        self.world.now_ms += 1_000
        claim_store(self.world.open(), self.origin, self.history)

    def back_up(self, token="12345678"):
        self.claim()
        self.world.now_ms += 1_000
        repository = self.world.open()
        name = name_at(self.world.now_ms).replace("-00000000", f"-{token}")
        blocks = [BlockEntry(1, [store(repository, name.encode())])]
        repository.write_manifest(Manifest(name, "c", "1", 1, 1, False, [], [], blocks, cluster_id=self.id, origin=self.origin))
        self.history.append(name)
        return name

    def ship(self):
        self.world.now_ms += 1
        file = TailFile(self.id, self.history[-1], 7, f"{self.world.now_ms:024X}")
        self.world.open().write_checked(file.path, b"commits")
        return file

    def prune(self, keep):
        return prune(self.world.open(), keep, since_ms=max(self.origin.line.restores_ms, default=0))

    def take_over(self):
        self.origin = self.origin.taking_over(self.world.now_ms)


@pytest.fixture
def world(tmp_path):
    return World(tmp_path)


@pytest.fixture
def original(world):
    cluster = Cluster(world)
    cluster.back_up()
    cluster.ship()
    return cluster


def test_after_each_disaster_the_restored_cluster_continues(world, original):
    cluster = original
    for _ in range(15):  # more than a line records
        cluster = Cluster(world, cluster)
        name = cluster.back_up()
        assert world.restored_name() == name


def test_a_restore_of_a_restored_cluster_names_the_originals_backup(world, original):
    Cluster(world, original).back_up()
    world.restored_name()
    assert f"--backup {original.history[-1]} --latest" in world.warnings[0]


def test_the_original_continues_and_the_copy_yields(world, original):
    copy = Cluster(world, original)
    of_copy = copy.back_up()
    original.claim()
    assert world.open().all_names() == original.history
    assert world.restored_name() == original.history[-1]
    assert of_copy in world.warnings[0]
    with pytest.raises(OutrankedError, match="the original has used the store") as raised:
        copy.back_up()
    assert raised.value.is_related
    assert world.restored_name(of_copy) == of_copy


def test_a_copy_that_starts_after_the_originals_next_backup_writes_nothing(world, original):
    copy = Cluster(world, original)
    original.back_up()
    with pytest.raises(OutrankedError):
        copy.back_up()
    assert not world.open().entries("lines")


@pytest.mark.parametrize("is_found_by_copy", [True, False])
def test_one_shipped_file_of_the_original_displaces_the_copy(world, original, is_found_by_copy):
    copy = Cluster(world, original)
    copy.back_up()
    original.ship()
    if is_found_by_copy:
        with pytest.raises(OutrankedError, match="has sent changes"):
            copy.claim()
        assert world.open().all_names() == original.history
    assert world.restored_name() == original.history[-1]
    assert world.open().all_names() == original.history


def test_a_copy_stops_counting_the_originals_files_but_a_restore_does_not(world, original):
    copy = Cluster(world, original)
    copy.back_up()
    world.now_ms += WATCH_MS
    original.ship()
    copy.claim()
    assert world.restored_name() == original.history[-1]


def test_the_originals_files_in_a_second_store_are_no_sign_of_life(world, original, tmp_path_factory):
    second = shutil.copytree(world.folder, tmp_path_factory.mktemp("second"), dirs_exist_ok=True)
    copy = Cluster(world, original)
    world.folder = str(second)
    original.ship()  # before the disaster, while the first store was behind
    assert copy.back_up() == world.restored_name()


def test_a_trial_of_a_restored_cluster_yields_to_it(world, original):
    production = Cluster(world, original)
    trial = Cluster(world, original)
    trial.back_up()
    name = production.back_up()
    with pytest.raises(OutrankedError):
        trial.claim()
    assert world.restored_name() == name


def test_a_copy_prunes_only_its_own_backups_until_it_takes_over(world, original):
    original.back_up()
    original.back_up("eeeeeeee")
    original.ship()
    of_original = set(tail_files(world.open()))
    copy = Cluster(world, original)
    for _ in range(3):
        copy.back_up()
        newest = copy.ship()
    copy.prune(1)
    assert world.open().all_names() == [*original.history, copy.history[-1]]
    assert set(tail_files(world.open())) == {*of_original, newest}
    assert not any(Verifier(world.open()).check(original.history).values())
    copy.take_over()
    name = copy.back_up()
    copy.prune(1)
    assert world.open().stored_names() == [name]


def test_a_copys_backups_push_none_of_the_originals_out_and_expire(world, original):
    copy = Cluster(world, original)
    of_copy = [copy.back_up(), copy.back_up("eeeeeeee"), copy.back_up()]
    original.back_up()
    original.prune(2)
    assert world.open().stored_names() == sorted([*original.history, *of_copy])
    assert not any(Verifier(world.open()).check(of_copy).values())
    original.back_up()
    original.prune(2)
    assert world.open().stored_names() == original.history[-2:]
    assert len(world.open().object_sizes()) == 2
    assert not world.open().entries("lines")


def test_the_original_yields_to_a_take_over_and_can_take_the_store_back(world, original):
    copy = Cluster(world, original)
    copy.take_over()
    copy.claim()
    with pytest.raises(OutrankedError, match="has taken over") as raised:
        original.back_up()
    original.ship()
    assert copy.back_up() == world.restored_name()

    world.now_ms -= HOUR_MS  # a wrong clock
    original.origin = original.origin.yielding("", raised.value.wall_ms)
    original.take_over()
    original.claim()
    with pytest.raises(OutrankedError, match="has taken over"):
        copy.claim()


def test_a_restore_asks_if_the_original_returns_after_the_copy_was_in_use(world, original):
    copy = Cluster(world, original)
    copy.back_up()
    world.now_ms += 24 * HOUR_MS
    of_copy = copy.back_up()
    of_original = original.back_up()
    with pytest.raises(ConfigError, match=f"--backup {of_original} --latest.*--backup {of_copy} --latest"):
        world.restored_name()
    copy.take_over()
    assert copy.back_up() == world.restored_name()


def test_a_cluster_that_is_sent_to_a_strangers_store_takes_nothing_over(world, original):
    stranger = Cluster(world)
    stranger.take_over()
    stranger.claim()
    original.back_up()
    stranger.origin = replace(stranger.origin, line=Line().restored(1))
    with pytest.raises(OutrankedError) as raised:
        stranger.claim()
    assert not raised.value.is_related


def test_a_copy_that_has_yielded_may_use_a_store_of_its_own(world, original, tmp_path):
    copy = Cluster(world, original)
    copy.origin = copy.origin.yielding("the original responds", world.now_ms)
    with pytest.raises(OutrankedError, match="the original responds"):
        copy.claim()
    world.folder = str(tmp_path / "own")
    copy.back_up()
    assert copy.back_up() == world.restored_name()
