"""Checks the claims of the lock chapter against its recorded history.

Where possible, a check compares several sources: the responses that workers received, the counter's znode, and each node's
status. A passed check gives its evidence in numbers. A failed check lists the first problems, and the files to inspect.
"""

from __future__ import annotations

from collections import Counter as Tally
from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import Final, NamedTuple

from loggos.tour.lock_records import RESOLVED, Increment, LockHistory, Replica, StaleWrite

KILLS = 2
LEADER_PAUSES = 1
HOLDER_PAUSES = 1
FAULTS_WANTED: Final = {"kill": KILLS, "pause leader": LEADER_PAUSES, "pause holder": HOLDER_PAUSES}
SHOWN_MAX: Final = 3  # problems that a failed check prints


class CheckResult(NamedTuple):
    """The result of one of the tour's checks: whether it passed, the evidence, and what to inspect if it failed."""

    title: str
    holds: bool
    evidence: str
    look_at: str


def in_order(history: LockHistory) -> list[Increment]:
    """Return the accepted increments of the workers' shared counter, ordered by the value that they wrote."""
    return sorted(history.increments, key=lambda record: (record.after, record.at))


# --- no stale increment was accepted ---
def tokens_that_went_back(history: LockHistory) -> Iterator[str]:
    """Yield an error message for each increment of the workers' shared counter whose fencing token is below the previous one."""
    ordered = in_order(history)
    for earlier, later in pairwise(ordered):
        if later.token < earlier.token:
            yield (
                f"{later.after} was written by worker {later.worker} with token {later.token:#x}, "
                f"after {earlier.after} with the newer token {earlier.token:#x}"
            )


def commits_out_of_order(history: LockHistory) -> Iterator[str]:
    """Yield an error message wherever a higher value of the workers' shared counter was not written at a higher zxid."""
    ordered = [record for record in in_order(history) if record.mzxid]
    for earlier, later in pairwise(ordered):
        if later.mzxid <= earlier.mzxid:
            yield f"{later.after} has zxid {later.mzxid:#x}, not above {earlier.mzxid:#x} of {earlier.after}"


def stale_writes_accepted(history: LockHistory) -> Iterator[str]:
    """Yield an error message if a paused lock holder's late write was accepted, or if that worker never lost the lock."""
    for stale in history.stale:
        who = f"worker {stale.worker} with token {stale.token:#x}"
        if stale.applied:
            yield f"the write of {who}, prepared before its pause, was accepted after it"
        if stale.counter_token <= stale.token:
            yield f"no other worker held the lock while {who} was paused: its write was not stale"
        if any(record.token == stale.token and record.at >= stale.at for record in history.increments):
            yield f"{who} made increments after its pause with its old token"


def no_stale_increment(history: LockHistory) -> CheckResult:
    """Check that no write of a former lock holder was accepted."""
    title = "No stale increment was accepted"
    problems = [*tokens_that_went_back(history), *commits_out_of_order(history), *stale_writes_accepted(history)]
    if not history.stale:
        problems.append("no paused holder tried a stale write: nothing is proven")
    if problems:
        return failed(title, problems, "worker*.log and the increments in records.jsonl")
    return CheckResult(title, True, "; ".join(map(describe_stale, history.stale)), "")


def describe_stale(stale: StaleWrite) -> str:
    """Return a sentence saying how the cluster rejected the write of a worker that had lost its lock."""
    return (
        f"worker {stale.worker} woke with token {stale.token:#x} and its write of {stale.after:,} ready: refused "
        f"({', then '.join(stale.answers)}); the counter was at {stale.counter_value:,} with token {stale.counter_token:#x}"
    )


# --- none lost, none doubled ---
def values_not_once(history: LockHistory) -> Iterator[str]:
    """Yield an error message for each value from 1 to `history.total` that the workers' shared counter did not get exactly once.

    Values outside that range are reported too.
    """
    seen = Tally(record.after for record in history.increments)
    for value in range(1, history.total + 1):
        if seen[value] != 1:
            yield f"{value} was made {seen[value]} times"
    for value in sorted(value for value in seen if not 1 <= value <= history.total):
        yield f"{value} was made, which is outside 1 to {history.total}"


def steps_not_one(history: LockHistory) -> Iterator[str]:
    """Yield an error message for each accepted write that did not add exactly 1 to the workers' shared counter."""
    for record in history.increments:
        if record.after != record.before + 1:
            yield f"worker {record.worker} went from {record.before} to {record.after}"


def sequences_twice(history: LockHistory) -> Iterator[str]:
    """Yield an error message for each counter increment that a worker process reported as accepted more than once."""
    for (worker, sequence), count in Tally((record.worker, record.sequence) for record in history.increments).items():
        if count > 1:
            yield f"worker {worker} counted its write {sequence} {count} times"


def final_values_wrong(history: LockHistory) -> Iterator[str]:
    """Yield an error message for each node on which the workers' shared counter did not end at `history.total`.

    Both the value and the version of its znode must equal that number of increments.
    """
    for replica in history.replicas:
        if (replica.value, replica.version) != (history.total, history.total):
            yield f"node {replica.node} holds {replica.value} after {replica.version} writes, not {history.total} after as many"
    if not history.replicas:
        yield "no node reported its final value"


def none_lost(history: LockHistory) -> CheckResult:
    """Return a check result that says whether every increment of the workers' shared counter was applied exactly once."""
    title = "None was lost and none was doubled"
    problems = [*values_not_once(history), *steps_not_one(history), *sequences_twice(history), *final_values_wrong(history)]
    if problems:
        return failed(title, problems, "the increments in records.jsonl against the final counter")
    resolved = sum(1 for record in history.increments if record.outcome == RESOLVED)
    known = f"{len(history.increments) - resolved:,} acknowledged + {resolved:,} resolved by reading back"
    evidence = f"{known} = {history.total:,} = the counter on every node; each value from 1 to {history.total:,} once"
    return CheckResult(title, True, evidence, "")


# --- tokens strictly increase ---
def tokens_shared(history: LockHistory) -> Iterator[str]:
    """Yield an error message for each use of a fencing token by a second worker."""
    owners: dict[int, int] = {}
    for record in in_order(history):
        if owners.setdefault(record.token, record.worker) != record.worker:
            yield f"token {record.token:#x} was used by worker {owners[record.token]} and worker {record.worker}"


def handovers_not_upward(history: LockHistory) -> Iterator[str]:
    """Yield an error message wherever a lock holder's fencing token is not greater than the previous holder's."""
    order = list(dict.fromkeys((record.worker, record.token) for record in in_order(history)))
    for (worker, token), (next_worker, next_token) in pairwise(order):
        if next_token <= token:
            yield f"worker {next_worker} got token {next_token:#x} after worker {worker} had {token:#x}"


def tokens_increase(history: LockHistory) -> CheckResult:
    """Check that fencing tokens strictly increase from holder to holder."""
    title = "Tokens strictly increase from holder to holder"
    problems = [*tokens_shared(history), *handovers_not_upward(history)]
    tokens = list(dict.fromkeys(record.token for record in in_order(history)))
    if not tokens:
        problems.append("there are no increments")
    if problems:
        return failed(title, problems, "the increments in records.jsonl")
    evidence = f"{len(tokens):,} holdings in order, tokens from {tokens[0]:#x} to {tokens[-1]:#x}, each used by one worker"
    return CheckResult(title, True, evidence, "")


# --- replicas agree ---
def replicas_equal(history: LockHistory) -> CheckResult:
    """Return a check result that says whether all nodes ended at the same log position and with the same state checksums."""
    title = "All replicas are equal"
    states = list(dict.fromkeys((r.slot, r.index, r.digest, r.token, r.full_slot, r.full_digest) for r in history.replicas))
    details = "; ".join(f"node {replica.node}: {describe_state(replica)}" for replica in history.replicas)
    if len(states) != 1 or len(history.replicas) != history.nodes:
        return failed(title, [details or "no node reported its state"], "node*/node.log")
    first = history.replicas[0]
    if not first.full_slot:
        return failed(title, ["no node made a digest of its whole state: nothing is proven"], "node*/node.log")
    nodes = ", ".join(str(replica.node) for replica in history.replicas)
    return CheckResult(title, True, f"nodes {nodes}: {describe_state(first)}", "")


def describe_state(replica: Replica) -> str:
    """Describe a node's position in the log, the checksum of its log, and the checksum of its whole state."""
    log = f"slot {replica.slot:,}, index {replica.index:,}, digest of the log {replica.digest}"
    return f"{log}, of the whole state at slot {replica.full_slot:,} {replica.full_digest}"


# --- the faults were real ---
def faults_missing(history: LockHistory) -> Iterator[str]:
    """Yield an error message for each kill or pause that the tour planned but did not inject, or injected while no work ran.

    A fault that was aimed at the leader is also reported if no other leader was elected.
    """
    caused = Tally(fault.kind for fault in history.faults)
    for kind, wanted in FAULTS_WANTED.items():
        if caused[kind] != wanted:
            yield f"{kind}: {caused[kind]} times, not {wanted}"
    for fault in history.faults:
        if not any(record.at < fault.at for record in history.increments):
            yield f"{fault.kind} of {fault.target} came before any increment"
        if not any(record.at > fault.at for record in history.increments):
            yield f"{fault.kind} of {fault.target} came after the last increment"
        if fault.leader_before and fault.leader_after == fault.leader_before:
            yield f"{fault.kind} of {fault.target} did not change the leader"


def faults_occurred(history: LockHistory) -> CheckResult:
    """Check that the tour injected all its planned faults (kills and pauses) while the workers were incrementing the counter."""
    title = "The faults struck under load"
    problems = list(faults_missing(history))
    if problems:
        return failed(title, problems, "events in the report, node*/node.log")
    changes = ", ".join(f"{f.leader_before}→{f.leader_after}" for f in history.faults if f.leader_before)
    pauses = ", ".join(f.target for f in history.faults if f.kind == "pause holder")
    return CheckResult(
        title, True, f"the leader killed {KILLS} times and paused once (leaders {changes}); holder paused: {pauses}", ""
    )


def failed(title: str, problems: list[str], look_at: str) -> CheckResult:
    """Return a failed check result whose evidence is the first few error messages in `problems`."""
    more = f"; and {len(problems) - SHOWN_MAX} more" if len(problems) > SHOWN_MAX else ""
    return CheckResult(title, False, "; ".join(problems[:SHOWN_MAX]) + more, look_at)


CHECKS: Final[tuple[Callable[[LockHistory], CheckResult], ...]] = (
    no_stale_increment,
    none_lost,
    tokens_increase,
    replicas_equal,
    faults_occurred,
)


def run_checks(history: LockHistory) -> list[CheckResult]:
    """Run all checks of the lock chapter on its recorded history, and return the results in the order in which they are shown."""
    return [check(history) for check in CHECKS]
