"""Replays the seed that is known to find a planted bug.

`known_seeds.txt` has the seeds; a bug that it does not list is found by the first seed of its search. A change of the code can
shift the schedule, so that the seed misses. A few more seeds are tried then, and if they miss too, the test fails.
With LOGGOS_RECORD_SEEDS=1, the search goes through all of its seeds, and records the one that finds the bug.
"""

import fcntl
import os
import shlex
from collections.abc import Callable, Sequence
from pathlib import Path

KNOWN = Path(__file__).with_suffix(".txt")
RECORD = "LOGGOS_RECORD_SEEDS"
SPARE_SEEDS = 3  # tried after the known seed has missed; each takes up to a few seconds


def read_known(path: Path = KNOWN) -> dict[str, int]:
    with path.open(encoding="utf-8") as file:
        fcntl.flock(file, fcntl.LOCK_SH)  # tests run in several processes
        return parse(file.read())


def parse(text: str) -> dict[str, int]:
    return {bug: int(seed) for bug, seed in map(str.split, text.splitlines())}


def record(bug: str, seed: int, path: Path = KNOWN) -> None:
    with path.open(encoding="utf-8") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        known = parse(file.read()) | {bug: seed}
        path.write_text("".join(f"{name} {known[name]}\n" for name in sorted(known)), encoding="utf-8")


def search(bug: str, seeds: Sequence[int], finds: Callable[[int], bool], *, is_recording: bool, path: Path = KNOWN) -> str:
    """Return "" if a seed finds the bug, and otherwise the message for the failure."""
    known = read_known(path).get(bug, seeds[0])
    others = [seed for seed in seeds if seed != known]
    tried = [known, *(others if is_recording else others[:SPARE_SEEDS])]
    found = next(filter(finds, tried), None)
    if found is not None:
        if is_recording and found != known:
            record(bug, found, path)
        return ""
    if is_recording:
        return f"None of {len(tried)} seeds finds {bug}. The faults do not reach this bug, or the checkers miss it."
    test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
    return (
        f"The seeds {tried} do not find {bug}. If your change has shifted the simulation's schedule, record another seed "
        f"with `{RECORD}=1 python3 dev.py test {shlex.quote(test)}`, and commit tests/sim/{KNOWN.name}."
    )


def is_recording() -> bool:
    return bool(os.environ.get(RECORD))


def assert_found(bug: type, seeds: range, finds: Callable[[int], bool]) -> None:
    failure = search(f"{bug.__module__}.{bug.__name__}", seeds, finds, is_recording=is_recording())
    assert not failure, failure
