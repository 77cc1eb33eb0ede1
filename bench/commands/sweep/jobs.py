"""MapReduce jobs over local files, with their ledgers on the cluster."""

from __future__ import annotations

import random
from typing import Final

from bench.commands.sweep.case import Case, Site, Stock, Subject, command, item, page

_WORDS: Final = """import loggos

@loggos.job
class words:
    def map(self, line):
        for word in line.split():
            yield word, 1

    combine = sum
"""
_RUN_MANY: Final = """import os, sys, tempfile
from words import words

for name in sys.argv[1:]:
    words.run("words.py", tempfile.mkdtemp(dir=".") + "/out", id=name, engine="inline", cluster=os.environ["LOGGOS_CLUSTER"])
"""


def _add_lines(site: Site, numbers: range) -> None:
    (site.home / "words.py").write_text(_WORDS)
    draw = random.Random(numbers.stop)
    with (site.home / "lines").open("a") as file:
        file.writelines(f"{item(number)} word{draw.randrange(1_000)}\n" for number in draw.sample(numbers, len(numbers)))


def _add_jobs(site: Site, numbers: range) -> None:
    (site.home / "words.py").write_text(_WORDS)
    (site.home / "run_many.py").write_text(_RUN_MANY)
    site.shell(f"python run_many.py {' '.join(map(item, numbers))}")


def _job(name: str, line: str) -> Case:
    stock = Stock("sort", "sort", f"mkdir out; export LC_ALL=C; {line} > out/part-0")
    run = f"loggos job run {name} --input lines --output out"
    return Case(f"job run {name}", run, before="rm -rf out", result="cat out/part-*", stock=stock)


SUBJECTS: Final = (
    Subject("jobs", 5, _add_jobs, (command("job ls"), page("/jobs"), command("job prune --older-than 0s --dry-run"))),
    Subject(
        "job-lines",
        30_000,
        _add_lines,
        (_job("words.py:words", "tr ' ' '\\n' < lines | sort | uniq -c"), _job("sort", "sort lines")),
    ),
)
