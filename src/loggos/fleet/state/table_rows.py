"""The rows of the fleet's state machine. A field whose name ends in `wall_ms` is for display; other times are cluster time."""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from msgspec.structs import replace

from loggos.base.table import Record
from loggos.fleet.specs.workloads import Pairs, Ports, WorkloadSpec

HUNG: Final = "its liveness check failed: "  # begins the `stop_reason` of such a replica
STARVED: Final = "it waits for a CPU"  # ends the `health` of a replica whose start gets more time (agent/starvation.py)


class NodeOffer(Record, frozen=True):
    """What a node offers to tasks, after its own reservation (safety rule F10)."""

    host: str  # at which other nodes reach its tasks
    cpu_milli: int
    memory_mib: int
    gpus: int = 0
    labels: Pairs = ()
    taints: tuple[str, ...] = ()
    limits: str = ""  # how its runner enforces limits: "cgroup v2", "cgroup v1" or "polling"
    proxy_port: int = 0
    disk_mib: int = 0  # the size of the file system that has its volumes, or 0 if that is unknown
    public_addresses: tuple[str, ...] = ()  # the IP addresses at which visitors reach the machine
    addresses: tuple[str, ...] = ()  # all of the machine's IP addresses but loopback, if its runner is external
    is_isolating: bool = False  # its kernel closes applications to each other
    open_reason: str = ""  # why not, if that is known


class Condition(IntEnum):
    """Why a node takes no tasks, according to its agent."""

    HEALTHY = 0
    STOPPING = 1  # its runner got SIGTERM, as when the machine shuts down
    LOW_DISK = 2
    RUNNER_ABSENT = 3
    RUNNER_HUNG = 4
    READ_ONLY_DISK = 5  # as after an I/O error

    @property
    def lacks_disk(self) -> bool:
        """Whether the node's tasks may fail because they cannot write."""
        return self in (Condition.LOW_DISK, Condition.READ_ONLY_DISK)

    @property
    def lacks_runner(self) -> bool:
        """Whether the agent cannot see the node's tasks."""
        return self in (Condition.RUNNER_ABSENT, Condition.RUNNER_HUNG)


_CONDITIONS: Final = {
    Condition.STOPPING: "shutting down",
    Condition.LOW_DISK: "short of disk space",
    Condition.RUNNER_ABSENT: "without a runner",
    Condition.RUNNER_HUNG: "blocked by a hung runner",
    Condition.READ_ONLY_DISK: "blocked by a read-only disk",
}


class FleetNode(Record, frozen=True):
    """A node that runs tasks. `epoch` is that of its latest agent's registration."""

    node: int
    epoch: int
    offer: NodeOffer
    is_live: bool = False
    down_ms: int = 0  # when its agent was fenced
    is_draining: bool = False
    is_in_maintenance: bool = False
    condition: Condition = Condition.HEALTHY  # the last that was reported, also while the node is down
    awaits_runner: bool = False  # it has an agent, which is not live because it has never reached the runner
    changed_ms: int = 0  # when it last began to be vacated, or returned from an absence that was more than a restart
    changed_index: int = 0
    gone_index: int = 0  # of the verdict that its machine is gone, until an agent makes an offer again

    @property
    def is_gone(self) -> bool:
        """Whether its machine has been declared gone. That may be wrong, so no rule of safety may depend on it."""
        return self.gone_index != 0

    @property
    def is_unavailable(self) -> bool:
        """Whether it takes no tasks for a known reason that is expected to pass."""
        return self.is_in_maintenance or self.condition is not Condition.HEALTHY

    @property
    def is_usable(self) -> bool:
        """Whether it takes the tasks whose volumes it has. Those cannot move, so a drain or a low disk does not keep them out."""
        return self.is_live and not self.is_in_maintenance and self.condition in (Condition.HEALTHY, Condition.LOW_DISK)

    @property
    def is_open(self) -> bool:
        """Whether it takes tasks."""
        return self.is_live and not self.is_draining and not self.is_unavailable

    @property
    def is_vacating(self) -> bool:
        """Whether its tasks must end soon, even those that fit nowhere else."""
        return self.is_in_maintenance or self.condition is Condition.STOPPING

    @property
    def sees_tasks(self) -> bool:
        """Whether the rows of its tasks follow what the tasks do."""
        return self.is_live and not self.condition.lacks_runner

    @property
    def why_closed(self) -> str:
        """Why it takes no tasks, in words that can follow "node 1 is", or ""."""
        if self.is_in_maintenance and not self.condition.lacks_runner:
            return "in maintenance"
        if not self.is_live and not self.awaits_runner:
            return "down"
        return _CONDITIONS.get(self.condition, "draining" if self.is_draining else "")


class NodeMark(Record, frozen=True):
    """What the cluster has said about a node, which may be before its agent's first offer."""

    node: int
    fenced_epoch: int = 0  # of the last of its agents that was fenced
    is_draining: bool = False
    is_in_maintenance: bool = False


class RolloutState(IntEnum):
    """How far a service has moved to its current revision."""

    ROLLING = 0
    DONE = 1
    REVERTING = 2  # the revision `Workload.failed` did not get ready, and the earlier one is being restored
    FAILED = 3  # the revision `Workload.failed` did not get ready; `Workload.revision` is an earlier one if there was any


class Workload(Record, frozen=True):
    """A service or batch task. Its specification is the row `(name, revision)` of the revisions."""

    name: str
    revision: int
    term: int  # the index of the last change to this row
    replicas: int = 0  # wanted; `scale` and the autoscaler change it without a revision
    rollout: RolloutState = RolloutState.ROLLING
    stable: int = 0  # the last revision whose rollout was done
    failed: int = 0
    failure: str = ""  # why the revision `failed` did not get ready
    is_stopped: bool = False
    due_wall_ms: int = 0  # the due time of the last run since `scheduled_wall_ms`, or 0
    scheduled_wall_ms: int = 0  # when its schedule took effect; no run is due before that
    rollout_index: int = 0  # the index at which the last rollout began
    is_removed: bool = False  # its rows are dropped once its tasks have ended
    setbacks: int = 0  # the replicas that ended by themselves since one last got ready
    retry_ms: int = 0  # no replica is created before this time
    idle_ms: int = 0  # since when a temporary workload has had nothing to run, or 0
    stable_replicas: int = 0  # `replicas` when it last left the revision `stable`
    failed_on: tuple[int, ...] = ()  # the nodes that could not start a replica since one last got ready
    rollout_ms: int = 0  # when the last update or revert began, or 0


class Revision(Record, frozen=True):
    """One specification of a workload, and the user who applied it."""

    workload: str
    number: int
    spec: WorkloadSpec
    user: str = ""
    wall_ms: int = 0
    has_failed: bool = False  # its last rollout did not get ready
    commit: str = ""  # of the release that added it, so that all of its tasks get the same
    restores: int = 0  # outside applications: the earlier revision for which a revert has made it, or 0

    def stands_for(self, other: Revision) -> bool:
        """Return whether its replicas count as those of `other`, which they do if the two differ only in their number."""
        if self.number == other.number:
            return True
        rescaled = replace(self.spec, count=other.spec.count, autoscale=other.spec.autoscale, surge=other.spec.surge)
        rescaled = replace(rescaled, database_roles=other.spec.database_roles)  # which agents give to running instances
        rescaled = replace(rescaled, drill_query=other.spec.drill_query, has_pool=other.spec.has_pool)  # which no instance uses
        return rescaled == other.spec and not self.has_failed and (not other.spec.borrows_rights or self.user == other.user)


class RunState(IntEnum):
    """The state of one run of a batch task."""

    ACTIVE = 0
    SUCCEEDED = 1
    FAILED = 2
    STOPPED = 3
    SKIPPED = 4  # it was due while the previous run of an exclusive task was active


class Run(Record, frozen=True):
    """One run of a batch task, which consists of `count` tasks and their retries."""

    id: int
    workload: str
    revision: int
    state: RunState = RunState.ACTIVE
    due_wall_ms: int = 0  # 0 unless a schedule started it
    began_wall_ms: int = 0
    ended_wall_ms: int = 0
    failure: str = ""  # only of a release command


class TaskState(IntEnum):
    """The states of a task, in the order in which it passes them. From PLACED to STOPPING it holds its resources."""

    PENDING = 0
    PLACED = 1  # its node is building its environment, or starting it
    RUNNING = 2
    DRAINING = 3  # unpublished; the proxies are finishing their requests to it
    STOPPING = 4
    ENDED = 5


class Cause(IntEnum):
    """Why a task, or one start of its command, ended."""

    EXITED = 0
    STOPPED = 1
    OUT_OF_MEMORY = 2
    NOT_STARTED = 3  # a missing program, a failed build, a port clash
    LEASE_EXPIRED = 4
    TIMED_OUT = 5
    EVICTED = 6
    LOST = 7  # with its node or its runner


class Exit(Record, frozen=True):
    """How a task's command ended. `code` is its exit code, or the negative number of the signal that killed it."""

    cause: Cause
    code: int = 0
    detail: str = ""  # for people, such as the last line of a failed build
    wall_ms: int = 0


class Task(Record, frozen=True):
    """One replica of a service, or one attempt at one task of a run. It never moves: a successor has another id."""

    id: int
    workload: str
    revision: int
    term: int  # the index of the last change of `state`
    state: TaskState = TaskState.PENDING
    run: int = 0
    number: int = 0  # within its run, or among the replicas of a service with volumes
    attempt: int = 0
    replaces: int = 0  # the task whose successor it is
    wanted_node: int = 0  # the only node on which it may run, or 0 for any
    node: int = 0
    devices: tuple[int, ...] = ()
    token: int = 0  # the index that placed it, which is its fencing token (F2)
    epoch: int = 0  # of the agent that has adopted it (F4)
    reason: str = ""  # why it is on its node, or why it is pending
    port: int = 0
    pid: int = 0
    is_ready: bool = False
    health: str = ""  # why it is not ready
    restarts: int = 0
    oom_kills: int = 0  # of any of its processes
    exit: Exit | None = None  # of its last start; final once it has ENDED
    doubted_ms: int = 0  # when its node's silence was recorded (F5), or 0
    released_by: tuple[int, ...] = ()  # the nodes whose proxies have no request on it, while it is DRAINING (F8)
    since_ms: int = 0  # when it entered `state`
    created_wall_ms: int = 0
    started_wall_ms: int = 0
    is_promised: bool = False  # while it is PENDING: resources that become free are kept for it, so that it cannot starve
    unready_ms: int = 0  # since when it has been running without being ready
    failures: int = 0  # of the earlier attempts, as far as they count against `retries`
    stop_reason: str = ""  # why the fleet is stopping it, or ""
    is_evicted: bool = False
    is_orphaned: bool = False  # its node was removed or replaced, so no agent may adopt it
    exit_before_stop: Exit | None = None  # if it was stopped while not ready, or after a crash on trial; this still says why
    failed_on: tuple[int, ...] = ()  # the nodes that it avoids, because its predecessors failed there
    is_node_failure: bool = False  # its end is blamed on its node, so it uses no retry and fails no rollout
    renewal: str = ""  # why this replica must be replaced by one of the same revision, or ""
    ports: Ports = ()
    is_primary: bool = False  # its agent last saw it pass its service's check `primary`
    is_on_trial: bool = False  # its rollout does not count it until it has proven itself (rules/trials.py)
    trial_failure: str = ""  # how it has failed to, as the end of a sentence about it
    volumes: tuple[int, ...] = ()  # their ids, in the order of its specification, once it is placed
    shared_volumes: tuple[int, ...] = ()  # likewise, those that other services own
    overlap: int = 0  # how many extra replicas its rollout may have at once, if its agent has decided that (rules/overlap.py)

    def port_of(self, name: str) -> int:
        """Return a named port, or $PORT for "". It is 0 if the task has no such port, or has not started."""
        return dict(self.ports).get(name, 0) if name else self.port

    @property
    def holds_room(self) -> bool:
        """Whether its resources are reserved on its node."""
        return TaskState.PLACED <= self.state <= TaskState.STOPPING

    @property
    def is_active(self) -> bool:
        """Whether it has neither ended nor been asked to."""
        return self.state <= TaskState.RUNNING

    @property
    def is_hung(self) -> bool:
        """Whether it was stopped for failing its liveness check."""
        return self.stop_reason.startswith(HUNG)

    @property
    def is_starved(self) -> bool:
        """Whether its start is late because its machine is busy."""
        return self.health.endswith(STARVED)

    @property
    def is_published(self) -> bool:
        """Whether clients may send requests to it."""
        return self.state is TaskState.RUNNING and self.is_ready


class VolumeState(IntEnum):
    """The state of a volume. machine/handlers/volumes.py has the transitions."""

    NEW = 0  # no command has run on it, so it may still go to another node
    CREATED = 1
    LOST = 2  # with the machine that was `Volume.node`, or in a restore if that is 0
    DELETING = 3


class Volume(Record, frozen=True):
    """One directory of one replica. The row outlives its workload."""

    id: int
    workload: str
    replica: int
    name: str
    node: int = 0
    state: VolumeState = VolumeState.NEW
    size_mib: int = 0
    user: str = ""  # who applied the revision that last had it
    created_wall_ms: int = 0
    source: str = ""  # from where a restore fills it
    is_from_cluster_restore: bool = False  # It replaces a volume that was lost with the whole cluster.

    @property
    def label(self) -> str:
        """Its name in commands and messages."""
        return f"{self.workload}/{self.replica}/{self.name}"

    @property
    def directory(self) -> str:
        """The name of its directory on its node."""
        return f"{self.workload}-{self.replica}-{self.name}-{self.id}"

    @property
    def has_data(self) -> bool:
        """Whether a command may have written to it, and no user has given that up."""
        return self.state in (VolumeState.CREATED, VolumeState.LOST)


class Secret(Record, frozen=True):
    """One version of a secret, encrypted with the cluster's key."""

    name: str
    version: int
    sealed: bytes
    user: str = ""
    wall_ms: int = 0
    is_temporary: bool = False  # dropped together with the last workload that receives it
    is_retired: bool = False  # removed or reverted, and kept only for the revisions that refer to it


class RotationStage(IntEnum):
    """How far a database has moved to its latest credentials. machine/handlers/rotations.py has the transitions."""

    SETTLED = 0
    OFFERED = 1
    SWITCHED = 2
    RETIRING = 3


class Rotation(Record, frozen=True):
    """The latest rotation of a database's credentials, which are numbered in rounds from 0. The row outlives its workload."""

    name: str
    round: int = 0
    stage: RotationStage = RotationStage.SETTLED
    internal: int = 0  # the round of the passwords that only its instances and the agents use
    index: int = 0  # from which launches get the credentials of `round`
    is_urgent: bool = False  # it does not wait for the tasks that have the former ones
    user: str = ""
    caveat: str = ""  # a sentence that says why `internal` has not followed

    @property
    def given(self) -> int:
        """The round whose credentials a launch gets."""
        return self.round - 1 if self.stage is RotationStage.OFFERED else self.round

    @property
    def accepted(self) -> tuple[int, ...]:
        """The rounds whose credentials must work."""
        has_both = self.stage in (RotationStage.OFFERED, RotationStage.SWITCHED)
        return (self.round - 1, self.round) if has_both else (self.round,)


class Change(Record, frozen=True):
    """An entry in a workload's bounded history, such as a revert or a scaling decision with its inputs."""

    id: int
    workload: str
    wall_ms: int
    what: str
    user: str = ""
    inputs: Pairs = ()


class Rehearsal(Record, frozen=True):
    """Marks a cluster that was restored with --rehearsal, from its state at `wall_ms`. Such a cluster runs no tasks."""

    wall_ms: int


class LastId(Record, frozen=True):
    """The last id that was given to a "task", "run", "change" or "volume". No id is used twice."""

    kind: str
    value: int
