"""What a node takes of its volume: as ever on a large one, a part of a small one, and no start on one that is too small."""

from __future__ import annotations

import pytest

from loggos.base.errors import ConfigError, OutOfSpaceError
from loggos.node.storage_sizes import StorageSizes, check_free_space, fit_to_volume

MIB = 1 << 20


def test_a_large_volume_changes_nothing() -> None:
    assert fit_to_volume(StorageSizes(), 1024 * MIB, "data") == StorageSizes()


@pytest.mark.parametrize("volume_bytes", [16 * MIB, 64 * MIB, 200 * MIB])
def test_the_journals_of_three_nodes_and_the_reserve_fit_on_a_small_volume(volume_bytes: int) -> None:
    sizes = fit_to_volume(StorageSizes(), volume_bytes, "data")
    journal_bytes = 2 * sizes.snapshot_journal_bytes + 3 * sizes.segment_bytes
    assert 3 * journal_bytes + sizes.disk_reserve_bytes < volume_bytes


def test_one_that_is_too_small_is_refused_in_words_that_help() -> None:
    with pytest.raises(ConfigError, match=r"/data is on a volume of 8 MiB, but a node needs 16 MiB: enlarge it"):
        fit_to_volume(StorageSizes(), 8 * MIB, "/data")


def test_a_new_node_requires_a_minimum_of_free_space() -> None:
    check_free_space(8 * MIB, "/data")
    with pytest.raises(OutOfSpaceError, match=r"3 MiB are free for the data directory /data, .*: free space"):
        check_free_space(4 * MIB - 1, "/data")
