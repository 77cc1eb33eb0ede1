"""Which replicas have to prove themselves, and what counts against them. agent/trial.py runs a trial.

The reasons are in docs/decisions/releases.md.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import exp, lgamma
from typing import TYPE_CHECKING, Final

from loggos.fleet.specs.workloads import READY_TCP, Kind, WorkloadSpec
from loggos.fleet.state.applications import ReleaseState
from loggos.fleet.state.table_rows import RolloutState, Task, Workload
from loggos.protocols.routes import split_route

if TYPE_CHECKING:
    from loggos.fleet.state.tables import FleetTables

HEALTHY_MS: Final = 10_000
FIRST_HEALTHY_MS: Final = 2_000  # of a first release that has answered requests; as long as the pause between readiness checks
NO_TRIAL_MS: Final = 1  # how `healthy_after = 0` is stored
CRASHED: Final = "crashed after it had become ready"

FAILED_MIN: Final = 10  # requests; fewer may be a cold start
UNANSWERED_MIN: Final = 5
FINAL_MIN: Final = 3  # of either, if they are still most of the requests when time is up
MARGIN: Final = 0.05  # by which a share of bad requests must exceed twice the old one
CHANCE_MAX: Final = 0.001  # small, because the comparison is repeated every second
STARVED_CHANCE_MAX: Final = 0.05  # for a sample that cannot grow
SLOW_MS: Final = 1_000  # a request that has waited this long may turn out to hang
HUNG_MS: Final = 15_000
STALL_MS: Final = 10_000  # over which a pause of less than HUNG_MS makes its queue count as unanswered
PACE_FACTOR: Final = 3  # by which an old replica must serve more; nodes differ, and a new replica's caches are cold
FULL_S_MIN: Final = 10.0  # for which a replica must have been full, before it is blamed for serving few requests
LAGGING_SHARE: Final = 0.75  # of that time, in which it must have lagged; a few slow pages stall any replica for a while
_TERMS_MAX: Final = 1_000  # of a tail probability, whose terms fall geometrically


def healthy_ms(spec: WorkloadSpec) -> int:
    """Return how long a replica on trial must stay ready, or 0 if the workload has no trials."""
    if spec.kind is not Kind.SERVICE or spec.timing.healthy_ms == NO_TRIAL_MS:
        return 0
    default_ms = HEALTHY_MS if spec.application or spec.code or spec.image else 0
    return spec.timing.healthy_ms or default_ms


def trial_ms(tables: FleetTables, task: Task) -> int:
    """Return how long this replica must stay ready. A first release that has shown no fault gets a short trial.

    Its services must all have answered a request. Otherwise staying up is the only evidence that the release works.
    """
    spec = tables.spec_of(task)
    application = tables.applications.get(spec.application)
    if application is None or application.good or application.current != 1:
        return healthy_ms(spec)
    members = (tables.revisions[member].spec for member in tables.releases[application.name, 1].members)
    tried = [member for member in members if healthy_ms(member)]
    has_evidence = all(not member.timing.healthy_ms and _answers_when_ready(member) for member in tried)
    has_fault = any(each.restarts or each.trial_failure for member in tried for each in tables.tasks_of(member.name))
    return FIRST_HEALTHY_MS if spec in tried and has_evidence and not has_fault else healthy_ms(spec)


def _answers_when_ready(spec: WorkloadSpec) -> bool:
    """Return whether a replica of an application becomes ready only by answering an HTTP request (agent/probes.py)."""
    has_page = any(split_route(route).host for route in spec.routes)
    return not spec.ready_command and (spec.ready.startswith("/") or (spec.ready == READY_TCP and has_page))


def is_strict(spec: WorkloadSpec) -> bool:
    """Return whether every replica of a rollout is tried, and not only the first of an update.

    Each trial adds `healthy_after` to a rollout, so a fleet file without an application tries only the first replica.
    """
    return bool(spec.application or spec.timing.healthy_ms)


def needs_trial(tables: FleetTables, workload: Workload) -> bool:
    """Return whether the workload's next replica is on trial. None is during a revert, a drain or a change of scale."""
    current = tables.revisions[workload.name, workload.revision]
    stable = tables.revisions.get((workload.name, workload.stable))
    is_proven = stable is not None and not current.has_failed and (current.number < stable.number or stable.stands_for(current))
    is_rolling = workload.rollout is RolloutState.ROLLING or workload.failed == workload.revision
    if is_proven or not is_rolling or not healthy_ms(current.spec):
        return False
    has_passed = any(task.revision == current.number and not task.is_on_trial for task in tables.open_tasks_of(workload.name))
    return is_strict(current.spec) or (stable is not None and not has_passed)


def can_fail_release(tables: FleetTables, task: Task) -> bool:
    """Return whether a replica runs a change that a release is still rolling out, and could take back."""
    revision = tables.revisions[task.workload, task.revision]
    application = tables.applications.get(revision.spec.application)
    if application is None or not application.good or not application.current or not healthy_ms(revision.spec):
        return False
    release = tables.releases[application.name, application.current]
    if release.state is not ReleaseState.ROLLING or release.restores or (task.workload, task.revision) not in release.members:
        return False
    good = tables.releases[application.name, application.good]
    before = tables.revisions.get((task.workload, dict(good.members).get(task.workload, 0)))
    return before is None or not before.stands_for(revision)


@dataclass(slots=True)
class Sample:
    """The requests of some replicas during a trial, over all proxies. `waiting_ms` is the longest present wait.

    `is_one_stall` says that all unanswered requests fell within STALL_MS. They are then one event, however many they are.
    `is_full` says that they can take no request at present, while some wait in a proxy. `lacks_queue` says that a proxy has
    sent them requests without limiting their number.
    """

    succeeded: int = 0
    failed: int = 0
    unanswered: int = 0
    waiting_ms: int = 0
    is_one_stall: bool = False
    replicas: float = 1
    is_full: bool = False
    lacks_queue: bool = False

    @property
    def total(self) -> int:
        """The number of requests."""
        return self.succeeded + self.failed + self.unanswered

    @property
    def bad_share(self) -> float:
        """The share of the requests that have failed or stayed unanswered."""
        return (self.failed + self.unanswered) / max(self.total, 1)

    @property
    def mostly_fails(self) -> bool:
        """Whether most requests have failed or stayed unanswered."""
        return 2 * self.succeeded < self.total

    @property
    def is_prompt(self) -> bool:
        """Whether no request has had to wait long."""
        return not self.unanswered and self.waiting_ms < SLOW_MS

    @property
    def has_work(self) -> bool:
        """Whether requests are in progress, or may be although their clients have left."""
        return self.waiting_ms > 0 or self.unanswered > 0


@dataclass(slots=True)
class Pace:
    """The requests that a replica has served while it was full, which shows its capacity, and those of an average old one."""

    full_s: float = 0.0
    lagging_s: float = 0.0
    served: int = 0
    old_served: float = 0.0

    def add(self, full_s: float, served: int, old_served: float) -> None:
        """Count the time between two reports."""
        self.full_s += full_s
        self.served += served
        self.old_served += old_served
        if PACE_FACTOR * served < old_served:
            self.lagging_s += full_s

    @property
    def lags(self) -> bool:
        """Whether the replica has served far fewer requests, both in total and most of the time."""
        return PACE_FACTOR * self.served < self.old_served and self.lagging_s >= LAGGING_SHARE * self.full_s


def traffic_failure(new: Sample, old: Sample, *, is_final: bool = False) -> str:
    """Return how a replica's requests fare clearly worse than those of the old ones, or ""."""
    is_starved = is_final and new.mostly_fails
    is_excused = (new.is_one_stall and not new.mostly_fails) or _is_behind_own_queue(new, old)
    unanswered = 0 if is_excused else new.unanswered
    for what, bad, old_bad, bad_min in (
        ("returned 5xx or a broken response for", new.failed, old.failed, FAILED_MIN),
        ("did not answer", unanswered, old.unanswered, UNANSWERED_MIN),
    ):
        chance_max = STARVED_CHANCE_MAX if is_starved else CHANCE_MAX
        if bad >= (FINAL_MIN if is_starved else bad_min) and _is_clearly_more(bad, new.total, old_bad, old.total, chance_max):
            return f"{what} {bad:,} of {new.total:,} requests, against {old_bad:,} of {old.total:,} on the old replicas"
    # A balancer avoids a replica that has requests in flight, so one that hangs may get a single request from each proxy.
    hung = max(new.unanswered, 1)
    total = max(new.total, hung)
    if new.waiting_ms >= HUNG_MS and old.is_prompt and _chance(hung, total, 0, old.total) <= STARVED_CHANCE_MAX:
        waited = f"for up to {new.waiting_ms // 1000} s"
        return f"did not answer {hung:,} of {total:,} requests {waited}, against 0 of {old.total:,} on the old replicas"
    return ""


def pace_failure(pace: Pace) -> str:
    """Return how a replica is many times slower than the old ones under overload, or ""."""
    if pace.full_s < FULL_S_MIN or not pace.lags:
        return ""
    served = f"served only {pace.served:,} requests in {pace.full_s:.0f} s while more were waiting"
    return f"{served}, against {pace.old_served:,.0f} on an average old replica"


def lone_failure(new: Sample) -> str:
    """Return how a replica fails that has no old one to be compared with, or ""."""
    is_swamped = new.lacks_queue and new.unanswered >= UNANSWERED_MIN  # a full listen queue makes connections fail
    is_broken = new.failed >= FAILED_MIN and 2 * new.failed > new.total and not is_swamped
    return f"returned 5xx or a broken response for {new.failed:,} of {new.total:,} requests" if is_broken else ""


def is_doubtful(new: Sample, old: Sample) -> bool:
    """Return whether a replica looks worse than the old ones, so that its trial should wait for more evidence."""
    if new.unanswered >= UNANSWERED_MIN and _is_clearly_more(new.unanswered, new.total, old.unanswered, old.total, CHANCE_MAX):
        return True
    return (new.mostly_fails and not old.mostly_fails) or (new.waiting_ms >= SLOW_MS and old.is_prompt)


def lacks_evidence(new: Sample, old: Sample) -> bool:
    """Return whether replicas that were held back have had too few requests, or too many bad ones, to pass early."""
    return new.total < FINAL_MIN or new.bad_share > old.bad_share + MARGIN


def _is_behind_own_queue(new: Sample, old: Sample) -> bool:
    """Return whether a replica that serves its part is late only as the old ones are, because a proxy has no queue for them.

    Each replica then has a queue of its own, and a slightly longer one makes far more requests late.
    """
    serves_its_part = 2 * new.succeeded * old.replicas >= old.succeeded
    return old.lacks_queue and old.unanswered >= UNANSWERED_MIN and serves_its_part and new.waiting_ms < HUNG_MS


def _is_clearly_more(bad: int, total: int, old_bad: int, old_total: int, chance_max: float) -> bool:
    return bad / total >= 2 * old_bad / max(old_total, 1) + MARGIN and _chance(bad, total, old_bad, old_total) <= chance_max


def _chance(bad: int, total: int, other_bad: int, other_total: int) -> float:
    """Return the probability of at least `bad` among `total` if both groups are alike: Fisher's exact test, one-sided."""
    all_bad = bad + other_bad
    all_ways = _log_ways(total + other_total, all_bad)
    counts = range(bad, min(all_bad, total, bad + _TERMS_MAX) + 1)
    return sum(exp(min(_log_ways(total, count) + _log_ways(other_total, all_bad - count) - all_ways, 0)) for count in counts)


def _log_ways(total: int, chosen: int) -> float:
    return lgamma(total + 1) - lgamma(chosen + 1) - lgamma(total - chosen + 1)
