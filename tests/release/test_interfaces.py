"""Flags, exit codes, JSON keys and metric names are those that were recorded from the last release, except for listed breaks."""

from __future__ import annotations

from pathlib import Path

import pytest
from tools.manual import metrics_page

from tests.release.breaks import ADVICE, BREAKS, unlisted
from tests.release.interfaces import ROOT, SCRIPTS, broken, documented_metrics, observe, promised
from tests.release.observer import flags, keys, root_command


def test_every_released_command_flag_and_documented_metric_exists() -> None:
    expected = {subject: words for subject, words in promised().items() if subject.startswith(("flags", "documented"))}
    present = flags(root_command()) | {"documented metrics": documented_metrics(metrics_page.render())}
    faults = broken(expected, present)
    assert unlisted(faults) == [], ADVICE
    assert [each for each in BREAKS if each.startswith(("flags", "documented")) and each not in faults] == [], "nothing breaks"


@pytest.mark.process
@pytest.mark.parametrize("name", [pytest.param("core", marks=pytest.mark.slow), pytest.param("secured", marks=pytest.mark.full)])
def test_a_script_gets_the_released_exit_codes_keys_and_metrics(name: str, tmp_path: Path) -> None:
    lines = SCRIPTS[name].strip().splitlines()
    recorded = promised()
    assert [line for line in lines if f"exit code of {line}" not in recorded] == [], "run python -m tests.release.interfaces"
    expected = {subject: words for subject, words in recorded.items() if subject.partition(" of ")[2] in lines}
    assert unlisted(broken(expected, observe(ROOT / "src", SCRIPTS[name], tmp_path))) == [], ADVICE


def test_the_check_reports_losses_and_allows_additions() -> None:
    before = {"keys": list(keys([{"nodes": {"1": {"id": 1}}}])), "exit code": ["1"], "flags": []}
    after = {"keys": list(keys([{"nodes": {"2": {"number": 2}}}])), "exit code": ["2"], "metrics": ["a"]}
    assert broken(before, after) == ["flags: gone", "keys: lost [].nodes.*.id", "exit code: lost 1"]
