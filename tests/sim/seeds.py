"""Exploring seeds from tests: over all cores, with a readable list of what failed."""

from __future__ import annotations

import os
from collections.abc import Sequence

from loggos.sim.scenarios import report
from loggos.sim.scenarios.explorer import Explorer, SeedResult
from loggos.sim.scenarios.process_runner import ProcessRunner, SeedTask

CORES = os.cpu_count() or 1


def explored(tasks: Sequence[SeedTask], once: bool = False) -> list[SeedResult]:
    """Every task; `once`: none a second time."""
    return list(Explorer(ProcessRunner(), CORES, once).results(tasks))


def complaints(findings: Sequence[SeedResult]) -> list[str]:
    """Empty when all passed; else what failed, each with the command that replays it."""
    ordered = sorted(findings, key=lambda finding: finding.task.seed)
    return [line for finding in ordered if not finding.passed for line in report.failure_lines(finding)]
