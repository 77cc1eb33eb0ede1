"""Warms the systems of each headline row, measures them in turns, and saves the row.

A cluster runs from the first to the last row of a group that needs it. A failure ends only that system's part in that row.
"""

from __future__ import annotations

import shutil
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import date
from itertools import cycle
from pathlib import Path
from typing import Final

from loggos.base.errors import ConfigError
from loggos.bench import host_probe, rounds, workspace
from loggos.bench.clusters import ClusterError
from loggos.bench.headline import results
from loggos.bench.headline.catalog import Contender, Row, Start
from loggos.bench.headline.results import Sample, Series
from loggos.bench.headline.systems import SOURCE, System
from loggos.bench.report import BenchReport
from loggos.host.descriptors import raise_descriptor_limit
from loggos.host.loop import tune_malloc

WARM_UP_ROUNDS_MAX: Final = 6
QUIET_CHECK_S: Final = 0.05
FAILURE_CHARACTERS_MAX: Final = 400


@dataclass(frozen=True, slots=True)
class Options:
    """The settings of a run. `warm_up_share` scales the peers' first warm-up, and the cap on their warm-up for a row."""

    results: Path
    seconds: float
    repeats: int
    warm_up_share: float = 1.0
    data: Path | None = None
    progress: Callable[[str], None] = lambda line: None


@dataclass(slots=True)
class _Running:
    """A cluster with its cleanup. `system` is None if it did not start."""

    stack: ExitStack
    system: System | None = None
    loaded_s: float = 0.0


def measure(chosen: Sequence[Row], catalog: Sequence[Row], options: Options) -> None:
    """Measure and save the chosen rows. A JVM is first warmed with all of its group's rows in `catalog`."""
    if sys.platform != "linux":
        raise ConfigError("the headline benchmark needs Linux for PSS and CPU clocks: use the benchmarks of the single services")
    try:
        options.results.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ConfigError(f"cannot create {options.results}: {error.strerror}: choose another directory with --results") from None
    raise_descriptor_limit()
    tune_malloc()  # otherwise the client of a large file is slower than the servers
    machine = BenchReport("")
    with workspace.directory(options.data, machine) as home, ExitStack() as stack:
        facts = {"commit": _commit(), "date": date.today().isoformat(), **machine.facts}
        facts["rounds"] = f"{options.repeats} of {options.seconds:g} s"
        runner = _Runner(home.absolute(), catalog, options, stack)
        for number, row in enumerate(chosen, 1):
            ours, *others = runner.measure(row)
            results.save(options.results, row.group, row.key, results.Comparison(facts, ours, others))
            runner.stop_except([each.start for later in chosen[number:] if later.group == row.group for each in later.contenders])


def _commit() -> str:
    if not (SOURCE.parent / ".git").exists():
        return "unknown"
    git = ("git", "-C", str(SOURCE))
    is_modified = host_probe.first_line(*git, "status", "--porcelain", ".")
    return host_probe.first_line(*git, "rev-parse", "--short=8", "HEAD") + (" with changes" if is_modified else "")


class _Runner:
    """Measures one row after another, and owns their clusters."""

    def __init__(self, home: Path, catalog: Sequence[Row], options: Options, stack: ExitStack) -> None:
        self._home = home
        self._catalog = catalog
        self._options = options
        self._stack = stack
        self._running: dict[Start, _Running] = {}
        self._began_s = time.monotonic()

    def measure(self, row: Row) -> list[Series]:
        """Return a series for each of the row's contenders."""
        entries = [(contender, Series(contender.label)) for contender in row.contenders]
        for contender, series in sorted(entries, key=lambda entry: -entry[0].first_warm_up_s):  # a JVM warms faster alone
            with self._isolated(series):
                if contender.start not in self._running:
                    self._start(contender, row)
                series.version = self._system(contender).version
                series.warm_up = "" if row.is_fault else self._warm(contender, row)
        for contender, series in rounds.in_turns(entries, self._options.repeats):
            if not series.failure and len(series.rounds) != contender.rounds_max:
                with self._isolated(series):
                    series.rounds.append(self._round(contender, row, f"round {len(series.rounds) + 1}"))
                    self._quiesce(contender)
        for contender, series in entries:
            if not series.failure and not row.is_fault:
                with self._isolated(series):
                    series.pss_bytes = self._system(contender).pss_bytes()
        return [series for _, series in entries]

    def stop_except(self, needed: Sequence[Start]) -> None:
        """Stop the other clusters, and delete their data."""
        for start in [start for start in self._running if start not in needed]:
            with self._isolated(Series("stopping a cluster")):
                self._running.pop(start).stack.close()

    @contextmanager
    def _isolated(self, series: Series) -> Iterator[None]:
        """Store an error of the `with` block in the series. The peers' client libraries have no common exception."""
        try:
            yield
        except Exception as error:
            text = " ".join(f"{type(error).__name__}: {error}".split())
            series.failure = text.replace(str(self._home), "…")[:FAILURE_CHARACTERS_MAX]
            self._progress(f"{series.label}: FAILED: {text}")

    def _progress(self, line: str) -> None:
        self._options.progress(f"{time.monotonic() - self._began_s:6.1f} s  {line}")

    def _system(self, contender: Contender) -> System:
        system = self._running[contender.start].system
        if system is None:
            raise ClusterError("the cluster did not start: see its first row")
        return replace(system, topic_settings=contender.topic_settings)

    def _start(self, contender: Contender, first: Row) -> None:
        running = self._running[contender.start] = _Running(self._stack.enter_context(ExitStack()))
        directory = self._home / uuid.uuid4().hex[:6]
        with ExitStack() as starting:
            starting.callback(shutil.rmtree, directory, ignore_errors=True)
            running.system = contender.start(directory, starting)
            running.stack.push(starting.pop_all())
        own_rows = [row for row in self._catalog if row.group == first.group and contender in row.contenders]
        failures = 0
        for row in cycle(row for row in own_rows if row.warm_up_weight and not row.is_fault):
            if running.loaded_s >= contender.first_warm_up_s * self._options.warm_up_share or failures > len(own_rows):
                break
            attempt = Series(contender.label)
            with self._isolated(attempt):  # a cold JVM may complete nothing in a short round
                self._round(contender, row, "first warm-up", row.warm_up_weight)
            failures += bool(attempt.failure)

    def _warm(self, contender: Contender, row: Row) -> str:
        """Repeat the row's work until a peer shows no trend, and describe the outcome. Loggos gets one round.

        A JVM is also warmed for a minimum time, because three rounds cannot distinguish a slow rise from noise.
        """
        values = []
        for _ in range(1 if contender.is_loggos else round(WARM_UP_ROUNDS_MAX * self._options.warm_up_share)):
            values.append(self._round(contender, row, "warm-up")[0].value)
            if rounds.is_steady(values):
                break
        self._quiesce(contender)
        outcome = "steady" if rounds.is_steady(values) else "CAP HIT"
        return "" if contender.is_loggos else f"{self._running[contender.start].loaded_s:.0f} s, {outcome}"

    def _round(self, contender: Contender, row: Row, phase: str, weight: float = 1.0) -> list[Sample]:
        began_s = time.monotonic()
        samples = row.run_round(self._system(contender), self._options.seconds * weight)
        self._running[contender.start].loaded_s += time.monotonic() - began_s
        self._progress(f"{row.key}, {contender.label}, {phase}: " + "; ".join(f"{each.value:,.1f}" for each in samples))
        return samples

    def _quiesce(self, contender: Contender) -> None:
        rounds.quiesce(self._system(contender).cpu_clock(), QUIET_CHECK_S)
