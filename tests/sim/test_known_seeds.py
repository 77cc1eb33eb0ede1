"""A search for a planted bug replays its known seed, and stays short when that seed misses."""

from pathlib import Path

import pytest

from tests.sim.known_seeds import read_known, search


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "seeds.txt").write_text("bug 7\nother 1\n", encoding="utf-8")
    return tmp_path / "seeds.txt"


def searched(path: Path, finding: int, *, is_recording: bool = False) -> tuple[list[int], str]:
    """Return the seeds that were tried, and the message of the failure."""
    tried: list[int] = []

    def finds(seed: int) -> bool:
        tried.append(seed)
        return seed == finding

    return tried, search("bug", range(10), finds, is_recording=is_recording, path=path)


def test_only_the_known_seed_runs_if_it_finds_the_bug(path: Path) -> None:
    assert searched(path, 7) == ([7], "")


def test_a_spare_seed_may_find_the_bug_and_is_not_recorded(path: Path) -> None:
    assert searched(path, 1) == ([7, 0, 1], "")
    assert read_known(path)["bug"] == 7


def test_a_miss_fails_soon_with_the_command_that_records_a_seed(path: Path, request: pytest.FixtureRequest) -> None:
    tried, failure = searched(path, 9)
    assert tried == [7, 0, 1, 2]
    assert f"`LOGGOS_RECORD_SEEDS=1 python3 dev.py test {request.node.nodeid}`" in failure


def test_recording_searches_all_seeds(path: Path) -> None:
    assert searched(path, 9, is_recording=True)[1] == ""
    assert read_known(path) == {"bug": 9, "other": 1}
    assert "None of 10 seeds" in searched(path, 10, is_recording=True)[1]
