"""Times and checks the commands, calls and pages that handle many things, at a usual size and at ten times that."""

from __future__ import annotations

import shutil
import sys
import time
from collections import defaultdict
from contextlib import ExitStack
from statistics import median
from typing import Final

from bench.commands.comparison import start
from bench.commands.sweep import access, backups, coordination, databases, files, fleet, jobs, streams
from bench.commands.sweep.case import Case, Site, Step, Subject
from loggos import __version__
from loggos.base.errors import LoggosError
from loggos.bench import report, rounds, workspace
from loggos.bench.local_site import local_site

GROWTH: Final = 10
FLOOR: Final = 12
# The subjects of one service share a cluster.
SERVICES: Final = tuple(each.SUBJECTS for each in (coordination, files, streams, access, fleet, jobs, backups, databases))
COLUMNS: Final = ("case", "usual, s", "ten times, s", f"ratio (floor {FLOOR}, goal {GROWTH})", "stock tool", "ratios to it")


def _time_s(site: Site, case: Case, step: Step, size: int) -> float:
    """Run our step or the stock tool's for a case, and return its seconds. Raises RuntimeError if its result is wrong."""
    if case.before:
        site.run(case.before, size)
    began_s = time.monotonic()
    output = site.run(step, size)
    seconds = time.monotonic() - began_s
    text = str(site.run(case.result, size) if case.result else output)
    if not case.expect.is_met(text, size):
        raise RuntimeError(f"the result of {'Loggos' if step is case.run else 'the stock tool'} is wrong: {text[:300]!r}")
    return seconds


def _medians_s(site: Site, case: Case, size: int, repeats: int) -> list[float]:
    """Return our median time, followed by that of the stock tool if it is installed."""
    steps = [case.run]
    if case.stock and shutil.which(case.stock.program):
        steps.append(case.stock.line)
    seconds = defaultdict[Step, list[float]](list)
    for step in rounds.in_turns(steps, repeats):
        seconds[step].append(_time_s(site, case, step, size))
    return [median(seconds[step]) for step in steps]


def _row(case: Case, usual: list[float], large: list[float]) -> tuple[str, ...]:
    ours = case.title, f"{usual[0]:.3f}", f"{large[0]:.3f}", f"{large[0] / usual[0]:.1f}×"
    if case.stock is None:
        return *ours, "", ""
    ratios = f"{usual[0] / usual[1]:.2f}×; {large[0] / large[1]:.2f}×" if len(usual) > 1 else "not installed"
    return *ours, case.stock.title, ratios


def _measure(site: Site, subject: Subject, share: float, repeats: int, result: report.BenchReport) -> None:
    usual = max(round(subject.usual * share), 1)
    medians = defaultdict[Case, list[list[float]]](list)
    for numbers in range(usual), range(usual, GROWTH * usual):
        subject.add(site, numbers)
        for case in subject.cases:
            name = f"{case.title}, with {numbers.stop:,} {subject.name}"
            try:
                medians[case].append(_medians_s(site, case, numbers.stop, repeats))
                print(f"{name}: {medians[case][-1][0]:.3f} s", file=sys.stderr)
            except (RuntimeError, LoggosError) as error:
                result.problems.append(f"{name}: {error}")
    complete = {case: both for case, both in medians.items() if len(both) == 2}
    for case, (small, large) in complete.items():
        if large[0] > FLOOR * small[0]:
            result.problems.append(f"{case.title} misses its floor of {FLOOR}× with ten times the {subject.name}")
    rows = [_row(case, *both) for case, both in complete.items()]
    result.tables.append(report.Table(f"{usual:,} and {GROWTH * usual:,} {subject.name}", COLUMNS, rows))


def main() -> int:
    """Run the command, and return its exit code."""
    parser = start("sweep", __doc__)
    names = [subject.name for subjects in SERVICES for subject in subjects]
    parser.add_argument("--only", nargs="+", choices=names, metavar="SUBJECT", help=f"some of: {', '.join(names)}")
    parser.add_argument("--share", type=float, default=1.0, help="of the usual sizes")
    given = parser.parse_args()
    if not given.share > 0:
        parser.error("--share must be above 0")
    result = report.BenchReport("Commands, calls and pages at ten times the size")
    with workspace.directory(None, result) as directory:
        result.facts["systems"] = f"Loggos {__version__}, three secured nodes"
        result.facts["method"] = f"medians of {given.repeats} rounds; a command's time includes the start of its process"
        for service in SERVICES:
            subjects = [each for each in service if each.name in (given.only or names)]
            if not subjects:
                continue
            home = directory / subjects[0].name
            with local_site(home) as nodes, ExitStack() as stack:
                site = Site(nodes, home, stack)
                for subject in subjects:
                    _measure(site, subject, given.share, given.repeats, result)
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
