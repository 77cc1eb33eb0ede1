"""Explains a workload's state from its rows: what is wrong, and what to do. This is what `loggos fleet why` prints.

Tasks with the same explanation share one finding, and problems come before what is merely worth knowing.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from loggos.fleet.api.views import Finding
from loggos.fleet.api.workload_rows import WorkloadRows
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.rules.constraints import admits
from loggos.fleet.rules.outdated_secrets import OUTDATED_SECRET, describe_outdated, outdated_advice
from loggos.fleet.rules.trials import CRASHED
from loggos.fleet.rules.volumes import empty_start_advice
from loggos.fleet.runner.interface import DISK_LIMIT_EXCEEDED, VOLUME_MISSING
from loggos.fleet.runner.missing_programs import missing_program
from loggos.fleet.specs.uses import WAITS_FOR, split_check
from loggos.fleet.specs.workloads import READY_TCP, REMOVED_SUFFIX, WorkloadSpec
from loggos.fleet.state.table_rows import Cause, Condition, Exit, FleetNode, RolloutState, RunState, Task, TaskState
from loggos.host.signals import describe_exit_code
from loggos.protocols.api.released_errors import Obstacle, StartFailure, obstacle_of, start_failure_of, was_preempted
from loggos.protocols.routes import split_route
from loggos.protocols.succession import TAKE_OVER_COMMAND

FINDINGS_MAX: Final = 12  # more than fit on a screen
RECENT_MS: Final = 86_400_000  # how long a lost task or a missed run is worth mentioning
NOT_EXECUTABLE: Final = 126  # the exit codes of a shell that cannot run a program
NOT_FOUND: Final = 127

_FIND_PROGRAM: Final = (
    "Check the spelling in `command`. The program must be in the workload's folder, come with its requirements, or be installed "
    "on every node."
)
# The finding's kind and its advice, for a command that did not start.
_START_FINDINGS: Final[dict[StartFailure | None, tuple[str, str]]] = {
    StartFailure.FAILED_BUILD: ("failed_build", "Correct the requirements or the image, then apply again."),
    StartFailure.PORT_CLASH: ("port_clash", "End the program that holds it, or change or remove `port`."),
    StartFailure.MISSING_PROGRAM: ("missing_program", _FIND_PROGRAM),
    None: ("not_started", "Correct that, then apply again."),
}
_PENDING_ADVICE: Final[dict[Obstacle | None, str]] = {
    Obstacle.LIMIT: "",  # The reason already says what helps.
    Obstacle.VOLUME_SIZE: "Lower `size`, delete volumes that are not needed, or add a node.",
    Obstacle.VOLUME_ELSEWHERE: "It cannot move: make room on that node, raise `priority`, or change `constraints`.",
    Obstacle.ONE_REPLICA_PER_NODE: "Each replica with volumes needs a node of its own: add one, or lower `replicas`.",
    Obstacle.CLOSED_NODES: "",  # The node has its own finding.
    Obstacle.TAINT: "Add the taint to `tolerates`, or remove it from a node's [fleet] section.",
    Obstacle.CONSTRAINT: "Loosen `constraints`, or add the label to a node's [fleet] section.",
    Obstacle.FIXED_PORT: "Only one task on each node can have a fixed `port`: remove it, or run fewer replicas.",
    Obstacle.GANG: "All tasks of a gang must fit together: lower `count` or what each asks for, or add a node.",
    Obstacle.TOO_LARGE: "Ask for less `cpu` or `memory`, or add a larger node.",
    Obstacle.NO_ROOM: "Ask for less `cpu` or `memory`, raise `priority`, stop another workload, or add a node.",
    None: "",
}
_RUNNER_ADVICE: Final = "Check `systemctl status loggos-runner` on that machine. Its `node.log` has the error."
NODE_ADVICE: Final = {
    Condition.LOW_DISK: "Free some space or inodes on that machine. Its `node.log` names the directory, and what it lacks.",
    Condition.READ_ONLY_DISK: "Repair the file system of that machine's `fleet.directory`. `dmesg` may show the error.",
    Condition.RUNNER_ABSENT: _RUNNER_ADVICE,
    Condition.RUNNER_HUNG: _RUNNER_ADVICE,
}


def diagnose(rows: WorkloadRows, wall_ms: int) -> tuple[Finding, ...]:
    """Return what explains a workload's state at the time `wall_ms`."""
    if rows.is_rehearsal and not rows.workload.is_stopped:
        advice = "For a cluster that does, restore again without --rehearsal."
        return (Finding("rehearsal", "This cluster is a rehearsal, so it runs no workloads.", advice),)
    if rows.is_paused and not rows.workload.is_stopped:
        advice = f"If this cluster is to replace the other one, run `{TAKE_OVER_COMMAND}`."
        return (Finding("yielded", f"This cluster has yielded to another one, and leaves {rows.name} to it.", advice),)
    merged: dict[tuple[str, bool], Finding] = {}
    found = (*_of_workload(rows), *_of_tasks(rows, wall_ms), *_of_nodes(rows), *_of_schedule(rows, wall_ms), *_of_secrets(rows))
    for finding in found:
        key = (finding.what, finding.is_problem)
        merged[key] = replace(finding, tasks=(*merged[key].tasks, *finding.tasks)) if key in merged else finding
    return tuple(sorted(merged.values(), key=lambda finding: not finding.is_problem)[:FINDINGS_MAX])


def describe_exit(exit: Exit) -> str:
    """Return in a few words how a command ended, such as "exit code 1" or "out of memory"."""
    return describe_exit_code(exit.code) if exit.cause is Cause.EXITED else exit.cause.name.lower().replace("_", " ")


def failure_wall_ms(spec: WorkloadSpec, task: Task) -> int:
    """Return when the command of a task that has failed its revision or its run ended, or 0 if it has failed in another way."""
    if task.is_hung or task.trial_failure not in ("", CRASHED):
        return 0
    exit = task.exit_before_stop or task.exit
    found = _of_ending(spec, task, exit) if task.trial_failure and exit else _why_not_ready(spec, task)
    return found.log_wall_ms if found else 0


def has_lost_bucket(rows: WorkloadRows) -> bool:
    """Return whether a workload is cut off from its bucket, because the user who applied it has been removed."""
    workload = rows.workload
    return bool(rows.spec.bucket) and not workload.is_stopped and rows.revisions[workload.revision].user.endswith(REMOVED_SUFFIX)


def _of_secrets(rows: WorkloadRows) -> Iterator[Finding]:
    """An outdated secret is a consequence of a failure, so it must not be taken for the workload's cause."""
    application = rows.spec.application
    if rows.outdated:
        yield Finding(OUTDATED_SECRET, describe_outdated(rows.outdated, application), outdated_advice(application), False)


def _of_workload(rows: WorkloadRows) -> Iterator[Finding]:
    workload = rows.workload
    yield from _of_addresses(rows)
    if has_lost_bucket(rows):
        what = f"It borrowed its rights on the bucket {rows.spec.bucket} from user {rows.revisions[workload.revision].user}."
        yield Finding("lost_bucket", what, "Apply its fleet file again as another user.")
    if workload.is_stopped:
        advice = "Apply its fleet file to start it again." if not rows.spec.is_temporary else ""
        advice = f"Run `loggos fleet start {rows.started_as}`." if rows.started_as else advice
        what = "It was stopped."
        if any(run.state is RunState.ACTIVE for run in rows.runs):
            what = f"Its schedule was stopped. Its active run continues, unless you end it with `loggos fleet stop {rows.name}`."
        yield Finding("stopped", what, advice, is_problem=False)
    elif rows.is_service and workload.rollout in (RolloutState.REVERTING, RolloutState.FAILED):
        yield from _of_failed_rollout(rows)
    elif rows.is_service and not workload.replicas and not rows.spec.is_on_every_node:
        yield Finding("no_replicas", "It is scaled to 0 replicas.", f"Run `loggos fleet scale {rows.name} 1`.", is_problem=False)
    elif rows.spec.is_on_every_node and not rows.open_nodes():
        what = "Every node is down, draining, unavailable, or excluded by its constraints or a taint."
        yield Finding("no_nodes", what, "Check `constraints` and `tolerates`. `loggos status` shows the nodes.")
    else:
        yield from _of_outdated_run(rows)


def _of_addresses(rows: WorkloadRows) -> Iterator[Finding]:
    if rows.workload.is_stopped:
        return
    for used, why in rows.unavailable:  # which is that service's problem, if it lasts
        yield Finding("uses_unavailable", f"It uses {used}, which {why}.", f"See `loggos fleet why {used}`.", is_problem=False)
    seen = [task for task in rows.live_tasks if not rows.is_cut_off(task)]
    if rows.spec.primary and any(task.is_published for task in seen) and not any(task.is_primary for task in seen):
        what = "No replica is known to be the primary, so connections to its address may wait."
        advice = f"If that outlasts a failover, see `loggos fleet logs {rows.name}`."
        yield Finding("no_primary", what, advice, rows.workload.rollout is RolloutState.DONE)


def _of_nodes(rows: WorkloadRows) -> Iterator[Finding]:
    """Name the nodes that would take the workload's tasks if they were available."""
    if rows.workload.is_stopped or not (rows.is_service or rows.live_tasks):
        return
    for node in rows.nodes:
        if node.is_unavailable and admits(node, rows.spec):
            advice = NODE_ADVICE.get(node.condition, "") if node.is_live or node.awaits_runner else ""
            yield Finding("unavailable_node", f"Node {node.node} takes no tasks: it is {node.why_closed}.", advice, False)


def _of_outdated_run(rows: WorkloadRows) -> Iterator[Finding]:
    """Say that a correction does not reach a run that has begun. That is a problem once it holds up a later run."""
    run = next((each for each in rows.runs if each.state is RunState.ACTIVE), None)
    if run is not None and run.revision != rows.workload.revision:
        is_exclusive = rows.spec.is_exclusive or rows.revisions[run.revision].spec.is_exclusive
        what = f"Run {run.id} keeps the settings of revision {run.revision}"
        what += ", and no other run starts until it ends." if is_exclusive else "."
        advice = f"If it cannot finish, {rows.interruption}."
        yield Finding("outdated_run", what, advice, is_problem=is_exclusive and run is not rows.runs[-1])


def _of_failed_rollout(rows: WorkloadRows) -> Iterator[Finding]:
    workload = rows.workload
    is_reverted = workload.revision != workload.failed
    failed = [task for task in rows.tasks if task.revision == workload.failed and task.node]
    causes = [found for task in failed if (found := _why_not_ready(rows.spec_of(task), task)) is not None]
    rejected = next((task for task in reversed(failed) if task.trial_failure or task.is_hung), None)
    what = f"Revision {workload.failed} {'failed' if rejected else 'did not get ready'}"
    if is_reverted:
        verb = "is being" if workload.rollout is RolloutState.REVERTING else "was"
        what += f", so revision {workload.revision} {verb} restored"
    if rejected is not None:
        advice = "Correct that and apply again." + (" `healthy_after = 0` skips the trial." if rejected.trial_failure else "")
        yield _with_log_of(rows, rejected, Finding("failed_rollout", f"{what}: {workload.failure.rstrip('.')}.", advice))
        if rejected.trial_failure == CRASHED and not rejected.is_active:
            yield from causes[-1:]
    elif causes:
        if is_reverted:
            yield Finding("failed_rollout", f"{what}.")
        if is_reverted or not any(task.is_active for task in failed):  # otherwise its live tasks explain it
            yield causes[-1]
    else:
        advice = "Correct that and apply again, or raise `start_timeout` if it only needs longer."
        what += f": {workload.failure.rstrip('.')}."
        yield Finding("failed_rollout", what, advice, log_task=failed[-1].id if failed else 0)


def _with_log_of(rows: WorkloadRows, task: Task, finding: Finding) -> Finding:
    return replace(finding, log_task=task.id, log_wall_ms=failure_wall_ms(rows.spec_of(task), task))


def _of_tasks(rows: WorkloadRows, wall_ms: int) -> Iterator[Finding]:
    run = rows.last_run
    final = {task.id for task in rows.last_attempts(run)} if run is not None and run.state is RunState.FAILED else set()
    if rows.is_service and not rows.workload.is_stopped and not any(task.holds_room for task in rows.tasks):
        final = {task.id for task in rows.tasks[-1:]}  # A service that waits to try again has only its last failure to show.
    if rows.spec.is_on_every_node and not rows.workload.is_stopped:
        lacking = rows.open_nodes() - {task.node or task.wanted_node for task in rows.live_tasks}
        final.update({task.node: task.id for task in rows.tasks if task.node in lacking}.values())
    if rows.spec.volumes and not rows.workload.is_stopped:
        final.update({task.number: task.id for task in rows.tasks if task.number < rows.workload.replicas}.values())
    for task in rows.tasks:
        spec = rows.spec_of(task)
        if task.is_hung and (task.holds_room or task.exit is None or wall_ms - task.exit.wall_ms < RECENT_MS):
            what = f"It was stopped to be restarted, because {task.stop_reason}."
            advice = "Its output may show why it hung. The check `live` should not depend on other services."
            yield Finding("hung", what, advice, task.holds_room, (task.id,), task.id)
        if task.state is not TaskState.ENDED:
            yield from _of_live_task(rows, spec, task)
        elif task.exit is not None and (rows.is_service or (run is not None and task.run == run.id)):
            ending = _of_ending(spec, task, task.exit)
            if ending is not None and task.is_node_failure:
                ending = replace(ending, advice=f"It was tried again without counting as a failure. Check node {task.node}.")
            is_explained = rows.is_service and task.revision == rows.workload.failed  # with the failed rollout
            is_superseded = rows.is_service and task.revision < rows.workload.stable  # a later revision has worked since
            is_recent = wall_ms - task.exit.wall_ms < RECENT_MS and not is_explained and not is_superseded
            if ending is not None and (is_recent or (task.id in final and not is_explained)):
                yield replace(ending, is_problem=task.id in final)
            elif task.oom_kills and is_recent:
                yield _of_killed_worker(spec, task)


def _of_live_task(rows: WorkloadRows, spec: WorkloadSpec, task: Task) -> Iterator[Finding]:
    if task.state is TaskState.PENDING:
        reason = _full_reason(rows, task) or "The scheduler has not considered it yet."
        advice = _PENDING_ADVICE[obstacle_of(reason)]
        yield Finding("pending", f"Pending. {reason}", advice, bool(task.reason), (task.id,))
    elif rows.is_cut_off(task):
        yield _of_cut_off_task(spec, task, rows.node(task.node))
    elif task.id in rows.outlasting:
        yield Finding("draining", "Draining: waiting for the tasks that use it to stop.", is_problem=False, tasks=(task.id,))
    elif task.state is TaskState.PLACED and task.health.startswith(WAITS_FOR) and rows.unavailable:
        yield Finding("starting", f"Not started: {task.health}.", is_problem=False, tasks=(task.id,))
    elif task.state is TaskState.DRAINING:
        what = f"Draining: waiting up to {spec.timing.drain_ms / 1000:g} s for requests to finish."
        yield Finding("draining", what, is_problem=False, tasks=(task.id,))
    elif task.state is TaskState.STOPPING:
        signal = spec.stop_signal or ("its stop signal" if spec.image else "SIGTERM")
        what = f"Stopping: it is killed unless it exits within {spec.timing.stop_ms / 1000:g} s of {signal}."
        yield Finding("stopping", what, is_problem=False, tasks=(task.id,))
    else:
        yield from _of_started_task(rows, spec, task)


def _of_cut_off_task(spec: WorkloadSpec, task: Task, node: FleetNode | None) -> Finding:
    """Say what is known of a task without an agent. Its runner outlives the node's process, so it may well be running (F1)."""
    if task.is_orphaned:
        advice = "If that machine still runs, stop its runner."
        return Finding("lost_node", f"Node {task.node} was removed or replaced.", advice, tasks=(task.id,))
    if node is not None and (node.is_live or node.awaits_runner):
        what = f"Node {task.node} is {node.why_closed}, so the state of its tasks is unknown."
        return Finding("silent_runner", what, _RUNNER_ADVICE, tasks=(task.id,))
    if task.volumes:
        what = f"Replica {task.number} waits for node {task.node}, which has its volume and does not respond. It may still run."
        advice = f"Start that node. {empty_start_advice(f'{spec.name}/{task.number}')}"
        return Finding("awaits_volume", what, advice, tasks=(task.id,))
    if task.shared_volumes:
        what = f"It waits for node {task.node}, which has the volumes that it shares and does not respond. It may still run."
        return Finding("awaits_volume", what, "Start that node, or see `loggos volume ls`.", tasks=(task.id,))
    known = "may still serve" if task.is_published and not task.run else "may still run"
    until = ", until their lease runs out" if spec.is_exclusive else ""
    wait_s = (spec.timing.lease_ms if spec.is_exclusive else spec.timing.replace_ms) / 1000
    outlook = f"Unless it returns within {wait_s:g} s, its tasks are replaced."
    if spec.is_on_every_node:
        outlook = "Its replica moves to no other node."
    what = f"The agent of node {task.node} does not respond. Its tasks {known}{until}."
    if node is not None and node.is_gone:
        what = f"The machine of node {task.node} is gone. If it is only cut off, its tasks still run{until}."
        if not (task.run or spec.is_exclusive or spec.is_on_every_node):
            outlook = f"Its replicas are replaced after {wait_s:g} s, or at once if the service has no other."
    return Finding("silent_node", what, f"{outlook} `loggos status` shows the node.", tasks=(task.id,))


def _full_reason(rows: WorkloadRows, task: Task) -> str:
    """Return why a task is pending. Of many such tasks, only the first store more than the reason's first sentence."""
    first = next(each for each in rows.tasks if each.state is TaskState.PENDING and each.reason.startswith(task.reason))
    return task.reason and first.reason


def _of_started_task(rows: WorkloadRows, spec: WorkloadSpec, task: Task) -> Iterator[Finding]:
    cause = None if task.is_ready else _why_not_ready(spec, task)
    if task.is_starved and task.restarts <= 1:  # A program that keeps crashing is not merely slow.
        yield Finding("starting", f"Starting slowly on a busy machine: {task.health}.", is_problem=False, tasks=(task.id,))
    elif cause is not None:
        yield cause
    elif task.state is TaskState.PLACED:
        what = "Building its environment, or starting." if spec.code else "Starting."
        if spec.image or spec.image_build:
            what = "Unpacking its image, or starting." if spec.image else "Building an image."
        yield Finding("starting", what, is_problem=False, tasks=(task.id,))
    elif task.id in rows.held_back and task.is_ready:
        what = "Held back: it gets requests once another replica has passed its trial."
        yield Finding("on_trial", what, is_problem=False, tasks=(task.id,))
    elif task.is_on_trial and task.is_ready:
        what = f"On trial: it counts once it has stayed healthy for {rows.trials_ms[task.id] / 1000:g} s."
        yield Finding("on_trial", what, is_problem=False, tasks=(task.id,))
    if task.restarts and task.exit is not None:
        ending = _of_ending(spec, task, task.exit)
        if ending == cause:  # which has said it
            ending = None
        what = f"Restarted {_times(task.restarts)}" + (f". The last time: {ending.what}" if ending else ", with growing pauses.")
        restarts = Finding("restarts", what, is_problem=False, tasks=(task.id,))
        if ending is not None:
            restarts = replace(restarts, advice=ending.advice, log_task=ending.log_task, log_wall_ms=ending.log_wall_ms)
        yield restarts
    if task.oom_kills and (task.exit is None or task.exit.cause is not Cause.OUT_OF_MEMORY):
        yield _of_killed_worker(spec, task)


def _why_not_ready(spec: WorkloadSpec, task: Task) -> Finding | None:
    """Return how a task's command last failed, or else how its health check does."""
    exit = task.exit_before_stop or task.exit
    ending = _of_ending(spec, task, exit) if exit is not None else None
    if ending is not None and (not task.health or task.restarts > 1):  # After a single restart, it may be running well.
        return ending
    if not task.health or task.health.startswith(WAITS_FOR):
        return None
    if reasons := managed_of(spec).slow_starts:
        what = f"Replica {task.number} is not ready, as during {reasons}."
        if ending is not None:
            what = f"Replica {task.number} is not ready. Before its last start: {ending.what}"
        return Finding("unhealthy", what, f"See `loggos db show {spec.name}`.", tasks=(task.id,), log_task=task.id)
    name, target = split_check(spec.ready)
    port = f"$PORT_{name.upper()}" if name else "$PORT"
    check = f"accept connections on {port}" if target == READY_TCP else f"answer GET {target} on {port} with a 2xx or 3xx"
    if spec.ready == READY_TCP and (spec.application or task.is_on_trial) and any(split_route(each).host for each in spec.routes):
        check = "answer an HTTP request on $PORT"
    if spec.ready_command:
        check = "pass the command in `ready`, with the exit code 0"
        if spec.image is not None and not (spec.image_port or spec.port):
            check += ". If that connects to localhost, and the program listens on $PORT, set `image_port` to the command's port"
    advice = f"To get requests, it must {check}. If it only starts slowly, raise `start_timeout`."
    return Finding("unhealthy", f"Its health check fails: {task.health}.", advice, tasks=(task.id,), log_task=task.id)


def _of_ending(spec: WorkloadSpec, task: Task, exit: Exit) -> Finding | None:
    """Return the finding for the end of a task's command, or None if it ended as it should."""
    kind = exit.cause.name.lower()
    match exit.cause:
        case Cause.STOPPED:
            return None
        case Cause.EXITED if exit.detail.startswith(DISK_LIMIT_EXCEEDED):
            kind = "out_of_disk"
            what = f"It was killed at its disk limit of {spec.resources.disk_mib:,} MiB."
            advice = "Raise `disk`, or make the program keep less in its directory and in $TMPDIR."
        case Cause.EXITED:
            return _of_exit(spec, task, exit)
        case Cause.NOT_STARTED if exit.detail.startswith(VOLUME_MISSING):
            kind = "missing_volume"
            what = f"Replica {task.number} could not start on node {task.node}: {exit.detail.rstrip('.')}."
            advice = f"It starts once the directory is back. {empty_start_advice(f'{spec.name}/{task.number}')}"
        case Cause.NOT_STARTED:
            kind, advice = _START_FINDINGS[start_failure_of(exit.detail)]
            what = f"It could not start on node {task.node}: {exit.detail.rstrip('.')}."
            missing = missing_program(exit.detail) if kind == "missing_program" else ""
            if ": " in missing:  # it has advice
                advice = f"The program {missing}."
        case Cause.OUT_OF_MEMORY:
            what = f"It ran out of memory, and was killed at its limit of {spec.resources.memory_mib:,} MiB."
            advice = "Raise `memory`, or make the program use less."
        case Cause.TIMED_OUT:
            what = f"It was stopped at its time limit of {spec.timing.run_ms / 1000:g} s."
            advice = "Raise `timeout`, or make the program faster."
        case Cause.LEASE_EXPIRED:
            what = f"It was killed because node {task.node} could not renew its lease, so that it never runs twice."
            advice = "Check that node's network and load. A longer `lease` tolerates more, but delays a failover."
        case Cause.EVICTED:
            what = f"It was evicted ({exit.detail.rstrip('.')})."
            advice = "Raise its `priority`, or give its queue a `guaranteed` share." if was_preempted(exit.detail) else ""
        case Cause.LOST:
            what = f"It was lost: {exit.detail.rstrip('.') or f'its runner on node {task.node} ended'}."
            advice = "`loggos status` shows whether the node is back."
    finding = Finding(kind, what, advice, tasks=(task.id,))
    if exit.cause is Cause.TIMED_OUT:  # Its last lines show where it hung, however old they are.
        return replace(finding, log_task=task.id)
    shows_cause = exit.cause in (Cause.NOT_STARTED, Cause.OUT_OF_MEMORY)
    return replace(finding, log_task=task.id, log_wall_ms=exit.wall_ms) if shows_cause else finding


def _of_exit(spec: WorkloadSpec, task: Task, exit: Exit) -> Finding | None:
    kind, what = "exited", f"Its command ended with {describe_exit_code(exit.code)}{exit.detail and ': '}{exit.detail}."
    advice = f"See all of its output with `loggos fleet logs {spec.name} --task {task.id}`."
    if exit.code == 0 and task.run:
        return None
    if exit.code == 0:
        advice = "A service must stay in the foreground. Make work that ends a [task.NAME]."
    elif exit.code < 0:
        what = f"Its command was {describe_exit_code(exit.code)}{exit.detail and ': '}{exit.detail}."
    elif exit.code == NOT_FOUND:
        kind, advice = "missing_program", _FIND_PROGRAM
        what = f"A program of its command was not found (exit code {NOT_FOUND}){exit.detail and ': '}{exit.detail}."
    elif exit.code == NOT_EXECUTABLE:
        what = f"A program of its command is not executable (exit code {NOT_EXECUTABLE})."
        advice = "Run `chmod +x` on it, or put its interpreter first in `command`."
    return Finding(kind, what, advice, tasks=(task.id,), log_task=task.id, log_wall_ms=exit.wall_ms)


def _of_killed_worker(spec: WorkloadSpec, task: Task) -> Finding:
    what = f"One of its processes was killed {_times(task.oom_kills)} at the memory limit of {spec.resources.memory_mib:,} MiB."
    return Finding("out_of_memory", what, "Raise `memory`, or run fewer workers.", task.state is not TaskState.ENDED, (task.id,))


def _of_schedule(rows: WorkloadRows, wall_ms: int) -> Iterator[Finding]:
    skipped = [run for run in rows.runs if run.state is RunState.SKIPPED and wall_ms - run.due_wall_ms < RECENT_MS]
    if skipped:
        what = f"It was skipped {_times(len(skipped))}, because the run before was still active."
        yield Finding("skipped_runs", what, "Make `cron` less frequent, set a `timeout`, or allow `overlap`.", is_problem=False)
    missed = [change for change in rows.changes if change.what.startswith("missed ") and wall_ms - change.wall_ms < RECENT_MS]
    if missed:
        what = f"Its schedule {missed[-1].what}."
        advice = f"After an outage only the latest due run starts. `loggos fleet start {rows.name}` starts another."
        yield Finding("missed_runs", what, advice, is_problem=False)


def _times(count: int) -> str:
    return "once" if count == 1 else f"{count:,} times"
