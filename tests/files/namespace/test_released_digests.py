"""Nodes of different releases apply one log and compare digests, so a released command must always write the same rows."""

import pytest

from tests.files.namespace.random_log import RandomLog


@pytest.mark.parametrize(("seed", "recorded"), [(1, "54eab603088bc80f"), (2, "d8e9fddbd8903517")])
def test_a_random_log_gives_the_results_and_digests_of_release_ea337513(seed, recorded):
    assert RandomLog(seed, level=6, leaf_entries=4).run(batches=150) == recorded


@pytest.mark.parametrize(("seed", "recorded"), [(1, "c029475d0d89d978"), (2, "3030ba8f9a2ec1ec")])
def test_a_random_log_gives_the_results_and_digests_of_release_a7fb2078(seed, recorded):
    assert RandomLog(seed, level=7, leaf_entries=4).run(batches=150) == recorded


@pytest.mark.parametrize(("seed", "recorded"), [(1, "c029475d0d89d978"), (2, "3030ba8f9a2ec1ec")])
def test_a_random_log_gives_the_results_and_digests_of_release_a4525bf9(seed, recorded):
    assert RandomLog(seed, level=8, leaf_entries=4).run(batches=150) == recorded
