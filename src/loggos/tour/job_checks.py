"""Checks the results of the tour's demonstration of file storage and MapReduce jobs, and renders them as HTML."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from html import escape

from loggos.tour.lock_checks import CheckResult
from loggos.tour.report import check_section, section, table

Lines = dict[bytes, bytes]  # output lines by word


@dataclass
class JobHistory:
    """What the tour's chapter on files and jobs observed.

    `counts` and `index` each hold a job's actual and expected output. `words` is the word count job's counter of all words.
    """

    files: int = 0
    size: int = 0
    counts: tuple[Lines, Lines] = field(default_factory=lambda: ({}, {}))
    index: tuple[Lines, Lines] = field(default_factory=lambda: ({}, {}))
    words: int = 0
    failed: int = 0
    block: str = ""
    damage_found: int = 0
    is_repaired: bool = False
    events: list[tuple[float, str]] = field(default_factory=list)


def _equal(title: str, found: Lines, right: Lines) -> CheckResult:
    wrong = [word for word in found | right if found.get(word) != right.get(word)]
    evidence = f"{len(wrong):,} words differ, such as {wrong[0]!r:.60}" if wrong else f"{len(right):,} different words"
    return CheckResult(title, not wrong, evidence, "the nodes' logs")


def run_checks(history: JobHistory) -> list[CheckResult]:
    """Check that both jobs' outputs and the word counter are exact, and that the corrupted block was repaired."""
    total = sum(map(int, history.counts[1].values()))
    counted = f"{history.words:,} words of {total:,}; attempts that failed: {history.failed}"
    repaired = f"block {history.block} on node 1 {'has' if history.is_repaired else 'does not have'} its original bytes again"
    return [
        _equal("the word count equals that of sort | uniq -c", *history.counts),
        _equal("the index names the files of each word", *history.index),
        CheckResult("the counter is exact", history.words == total, counted, "the nodes' logs"),
        CheckResult(
            "the corruption was found and repaired", history.damage_found > 0 and history.is_repaired, repaired, "node 1's log"
        ),
    ]


def job_body(history: JobHistory, checks: Sequence[CheckResult]) -> str:
    """Return the HTML section of the tour's report on its MapReduce jobs: the checks, the faults and the most common words."""
    intro = (
        f"{history.files:,} files of text, {history.size / 1e6:.1f} MB, were stored with three replicas. A word count and an "
        "inverted index ran over them while a block was corrupted on disk, and a worker and a node were killed."
    )
    most = sorted(history.counts[0].items(), key=lambda each: -int(each[1]))[:5]
    rows = [(word.decode(errors="replace")[:40], f"{int(count):,}") for word, count in most]
    parts = [
        check_section(checks),
        section("What happened", "", table(("at", "what"), [(f"{at_s:.1f} s", what) for at_s, what in history.events], (1,))),
        section("The most common words", "", table(("word", "count"), rows)),
    ]
    return f'<h1>Files and jobs</h1><p class="soft">{escape(intro)}</p>' + "".join(parts)
