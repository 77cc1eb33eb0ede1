"""The Hypothesis state machine that draws the steps."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any, get_args, get_type_hints

from hypothesis import HealthCheck, Phase, Verbosity, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from tests.streams.model import steps
from tests.streams.model.client import Mismatch
from tests.streams.model.cluster import ClusterUnderTest
from tests.streams.model.sequence import Sequence

RULES_PER_SEQUENCE = 30


@cache
def drawn(kind: type) -> st.SearchStrategy[Any]:
    """Only choices among few values: wider integers would make Hypothesis mix in constants of whatever modules are loaded."""
    fields = {}
    for name, hint in get_type_hints(kind, include_extras=True).items():
        if hasattr(hint, "__metadata__"):
            fields[name] = st.sampled_from(hint.__metadata__[0].values)
        elif not name.startswith("_"):
            fields[name] = st.one_of([drawn(each) for each in get_args(hint)])
    return st.builds(kind, **fields)


def some(*kinds: type) -> st.SearchStrategy[Any]:
    return st.tuples(*[drawn(kind) for kind in kinds])


class StreamsMachine(RuleBasedStateMachine):
    """With `report`, a mismatch is passed to it and the search continues."""

    def __init__(self, kafka: ClusterUnderTest | None, report: Callable[[Mismatch], None] | None, done: list[int]) -> None:
        super().__init__()
        self._kafka = kafka
        self._report = report
        self._done = done
        self._sequence: Sequence | None = None
        self._is_broken = False

    def _run(self, *wanted: steps.Step) -> None:
        assert self._sequence is not None
        for step in wanted:
            try:
                if not self._is_broken:
                    self._sequence.run(step)
            except Mismatch as mismatch:
                self._is_broken = self._report is None or self._sequence.is_lost
                if self._report is None:
                    raise
                self._report(mismatch)

    @initialize(wanted=some(steps.Setup, steps.CreateTopic, steps.CreateTopic, steps.Produce, steps.Produce))
    def begin(self, wanted: Any) -> None:
        self._sequence = Sequence(wanted[0], self._kafka)
        self._run(*wanted)

    @rule(wanted=some(steps.Produce, steps.Produce, steps.Produce))
    def produce(self, wanted: Any) -> None:
        self._run(*wanted)

    @rule(wanted=some(steps.Produce, steps.Fetch, steps.Fetch, steps.ListOffsets))
    def produce_and_read(self, wanted: Any) -> None:
        self._run(*wanted)

    @rule(wanted=some(steps.DeleteRecords, steps.ListOffsets, steps.Fetch) | some(steps.Pipeline))
    def delete_or_pipeline(self, wanted: Any) -> None:
        self._run(*wanted)

    @rule(step=st.one_of([drawn(each) for each in (steps.CreateTopic, steps.DeleteTopic, steps.AddPartitions, steps.Configure)]))
    def administer(self, step: steps.Step) -> None:
        self._run(step)

    @rule(wanted=some(steps.Produce, steps.Transact))
    def transact(self, wanted: Any) -> None:
        self._run(*wanted)

    @rule(wanted=some(steps.Group, steps.Group, steps.Describe))
    def commit_and_describe(self, wanted: Any) -> None:
        self._run(*wanted)

    @rule(step=drawn(steps.Wait), restart=drawn(steps.Restart), restarts=st.sampled_from([False, False, False, True]))
    def wait_or_restart(self, step: steps.Step, restart: steps.Step, restarts: bool) -> None:
        self._run(restart if restarts else step)

    def teardown(self) -> None:
        if self._sequence is not None:
            try:
                self._run(steps.Wait(settle=True))
            finally:
                self._done.append(len(self._sequence.steps))
                self._sequence.close()


def search(
    number: int, count: int, kafka: ClusterUnderTest | None = None, report: Callable[[Mismatch], None] | None = None
) -> list[int]:
    """Run `count` sequences from the seed `number`. Returns how many steps each had."""
    done: list[int] = []
    options = settings(
        max_examples=count,
        stateful_step_count=RULES_PER_SEQUENCE,
        phases=[Phase.generate],  # a shrink would start hundreds of clusters
        deadline=None,
        database=None,
        derandomize=False,
        verbosity=Verbosity.quiet,
        suppress_health_check=list(HealthCheck),
    )
    run_state_machine_as_test(seed(number)(lambda: StreamsMachine(kafka, report, done)), settings=options)
    return done
