"""The commands that users and agents propose to the fleet's state machine.

An agent's command names its node and epoch, and is rejected once that epoch is fenced. A command that was decided on a row names
the row's term, so that a late or duplicate one has no effect.
"""

from __future__ import annotations

from typing import Final

from loggos.base.state_machine import Command
from loggos.base.table import Record
from loggos.fleet.specs.workloads import Pairs, Ports, QueueSpec, WorkloadSpec
from loggos.fleet.state.measurements import Measurement, Measuring
from loggos.fleet.state.table_rows import Condition, Exit, NodeOffer, RotationStage

FLEET: Final = 6  # the state machine's id
AGENT: Final = "agent"  # the kind of an agent's registration
ROTATION_LEVEL: Final = 7  # the feature level of `BeginRotation`, and of a database's roles
RESEAL_LEVEL: Final = 6  # the feature level of `Reseal`
CONDITIONS_LEVEL: Final = 6  # the feature level of `Withhold`, `Renew`, trials, rebalancing, and moves after a failed start


class Apply(Command, frozen=True, tag=1):
    """Creates or updates workloads and queues, all or none. An unchanged specification makes no revision.

    A batch task without a schedule runs once for each revision.
    """

    specs: tuple[WorkloadSpec, ...]
    queues: tuple[QueueSpec, ...] = ()
    user: str = ""


class Scale(Command, frozen=True, tag=2):
    """Sets a service's replicas. The autoscaler gives the workload's `term` and its `inputs`."""

    name: str
    replicas: int
    user: str = ""
    term: int = 0
    inputs: Pairs = ()


class Revert(Command, frozen=True, tag=3):
    """Rolls a workload back to `revision`, or if that is 0, to the last earlier one that has not failed."""

    name: str
    revision: int = 0
    user: str = ""


class Stop(Command, frozen=True, tag=4):
    """Stops a workload's tasks and schedule. With `is_removed`, its rows are dropped once its tasks have ended."""

    name: str
    is_removed: bool = False
    user: str = ""


class StopSchedule(Command, frozen=True, tag=181):
    """Stops a task's schedule, and lets its active runs continue until they end. It needs KEPT_RUN_LEVEL."""

    name: str
    user: str = ""


class Restart(Command, frozen=True, tag=70):
    """Has every placed replica of these services replaced by one of the same revision. It needs CONDITIONS_LEVEL."""

    names: tuple[str, ...]
    user: str = ""


class StartRun(Command, frozen=True, tag=5):
    """Starts a run of a batch task: the one that is due at `due_wall_ms` (F9), or one by hand if that is 0. Returns its id.

    `missed` lists the latest of the `missed_count` due times that passed without a run.
    """

    name: str
    due_wall_ms: int = 0
    term: int = 0
    missed: tuple[int, ...] = ()
    missed_count: int = 0
    user: str = ""


class SetSecret(Command, frozen=True, tag=6):
    """Stores the next version of a secret, and makes a revision of each workload that receives it."""

    name: str
    sealed: bytes
    user: str = ""
    is_temporary: bool = False


class SeedDatabase(Command, frozen=True, tag=92):
    """Stores the secret from which a database's passwords are derived, unless it has one. It outlives the workload."""

    name: str
    sealed: bytes


class BeginRotation(Command, frozen=True, tag=110):
    """Begins to rotate a database's credentials, unless that is under way. Returns the round that it leads to."""

    name: str
    is_urgent: bool = False
    user: str = ""


class AdvanceRotation(Command, frozen=True, tag=111):
    """Ends a stage of a rotation. A `caveat` says why the internal passwords cannot change."""

    name: str
    round: int
    stage: RotationStage
    caveat: str = ""


class RemoveSecret(Command, frozen=True, tag=7):
    """Removes all versions of a secret that no workload receives."""

    name: str
    user: str = ""


class Reseal(Command, frozen=True, tag=8):
    """Stores the same value of a secret under another key, if its ciphertext still has the SHA-256 `former`. No task restarts."""

    name: str
    version: int
    former: bytes
    sealed: bytes


class Offer(Command, frozen=True, tag=10):
    """Announces a node's live agent, and what the node offers."""

    node: int
    epoch: int
    offer: NodeOffer


class Adopt(Command, frozen=True, tag=11):
    """Takes over a task of the agent's node, before the agent starts it or renews its lease (F4)."""

    node: int
    epoch: int
    task: int


class ReportTask(Command, frozen=True, tag=12):
    """Records what the runner and the health check say about a task. A task with a `pid` has started."""

    node: int
    epoch: int
    task: int
    pid: int = 0
    port: int = 0
    is_ready: bool = False
    health: str = ""
    restarts: int = 0
    oom_kills: int = 0
    exit: Exit | None = None
    has_ended: bool = False  # none of its processes is left, and the runner will not start it again (F7)


class PortsReport(ReportTask, frozen=True, tag=85):
    """A report with what only the tasks of feature level 6 can have. Older nodes could not decode a longer `ReportTask`."""

    ports: Ports = ()
    is_primary: bool = False


class Release(Command, frozen=True, tag=13):
    """Records that no proxy or pool that follows this node's agent has a request on a draining task (F8).

    An agent withdraws its release when a watcher that holds the task comes over from another agent.
    """

    node: int
    epoch: int
    task: int
    is_withdrawn: bool = False


class Assignment(Record, frozen=True):
    """The scheduler's choice of a node for one pending task."""

    task: int
    term: int
    node: int
    node_epoch: int
    reason: str
    devices: tuple[int, ...] = ()


class Place(Command, frozen=True, tag=14):
    """Places tasks, all or none, if their terms and the nodes' epochs are current and they fit the nodes and the queues."""

    node: int
    epoch: int
    assignments: tuple[Assignment, ...]


class Evict(Command, frozen=True, tag=15):
    """Stops a task to make space for one of higher priority. Its resources are held until it has ended."""

    node: int
    epoch: int
    task: int
    term: int
    reason: str


class Explain(Command, frozen=True, tag=16):
    """Records why a task is pending, and whether the scheduler keeps resources for it."""

    node: int
    epoch: int
    task: int
    term: int
    reason: str
    is_promised: bool = False


class Withhold(Command, frozen=True, tag=17):
    """Announces an agent like `Offer`, and why its node takes no tasks until the next `Offer`."""

    node: int
    epoch: int
    offer: NodeOffer
    condition: Condition


class Renew(Command, frozen=True, tag=18):
    """Has a replica replaced by one of the same revision, because something that it was started with has changed."""

    node: int
    epoch: int
    task: int
    reason: str


class EndTrial(Command, frozen=True, tag=65):
    """Records the verdict on the start of a replica that followed `restarts` others. Without a `failure`, it has passed."""

    node: int
    epoch: int
    task: int
    restarts: int = 0
    failure: str = ""


class AllowOverlap(Command, frozen=True, tag=67):
    """Records how many extra replicas the rollout of a task may have at once."""

    node: int
    epoch: int
    task: int
    replicas: int


class StopHung(Command, frozen=True, tag=66):
    """Stops a replica that fails its liveness check, without a drain. The controller then replaces it."""

    node: int
    epoch: int
    task: int
    problem: str


class ConfirmVolumes(Command, frozen=True, tag=80):
    """Records that the directories of an adopted task's volumes are durable. Only then may its command start (F15)."""

    node: int
    epoch: int
    task: int


class DeleteVolumes(Command, frozen=True, tag=81):
    """Gives up the data of volumes, all or none. One that is in use needs `starts_empty`. It needs CONDITIONS_LEVEL."""

    volumes: tuple[int, ...]
    starts_empty: bool = False
    user: str = ""
    restores: bool = False  # each gets a successor that is filled from its copy


class DropVolume(Command, frozen=True, tag=82):
    """Records that a node has removed the directory of a deleted volume."""

    node: int
    epoch: int
    volume: int


class Admit(Command, frozen=True, tag=20):
    """Lets an adopted task use the cluster until it ends. `verifier` is the SHA-256 of its password, or empty if it has none."""

    node: int
    epoch: int
    task: int
    verifier: bytes = b""


class BeginMeasurement(Command, frozen=True, tag=100):
    """Reserves a service for one measurement by one agent. It needs CAPACITY_LEVEL."""

    measuring: Measuring


class AddSpare(Command, frozen=True, tag=101):
    """Starts a temporary task that ends with the measurement `id`."""

    service: str
    id: str
    spec: WorkloadSpec


class EndMeasurement(Command, frozen=True, tag=102):
    """Ends a measurement and stops its spares. It stores `result` unless a rollout has begun, and returns whether it did."""

    service: str
    id: str
    result: Measurement | None = None
