"""The data types of the tour's lock chapter: the events that workers print as JSON lines, and observations of the cluster.

Times are `time.monotonic()` in seconds, which all processes of a machine share and which never jumps. A fencing token is the
creation zxid of the holder's znode.
"""

from __future__ import annotations

from typing import Final

import msgspec

TOUR_PATH: Final = "/tour"
LOCK_PATH: Final = "/tour/lock"
COUNTER_PATH: Final = "/tour/counter"

ACKNOWLEDGED: Final = "acknowledged"  # The server confirmed the write.
RESOLVED: Final = "resolved"  # The response was lost, and reading back showed that the write was applied.


class Counter(msgspec.Struct, frozen=True):
    """The content of the znode that holds the shared counter, which the tour's worker processes increment under a lock.

    `last` maps each worker to the sequence number of its last accepted write. A worker that lost a response reads it to learn
    whether its write was applied, however many other writes have followed.
    """

    value: int
    token: int = 0
    worker: int = 0
    last: dict[str, int] = {}


class Increment(msgspec.Struct, frozen=True, tag=True):
    """A counter increment that the cluster accepted.

    `mzxid` is the write's zxid. It is 0 if the response was lost and other writes followed before the worker read the counter.
    """

    worker: int
    sequence: int
    token: int
    before: int
    after: int
    mzxid: int
    at: float
    outcome: str
    answers: tuple[str, ...] = ()  # the outcomes of the earlier attempts, if there were any


class RejectedWrite(msgspec.Struct, frozen=True, tag="Refusal"):
    """A worker's report that the cluster rejected its increment of the shared counter, so that it was certainly not applied."""

    worker: int
    sequence: int
    token: int
    after: int
    at: float
    answers: tuple[str, ...]


class LockHold(msgspec.Struct, frozen=True, tag="Holding"):
    """One acquisition of the lock by a worker, with the times of the request, the acquisition and the release."""

    worker: int
    token: int
    asked: float
    acquired: float
    released: float
    increments: int


class PreparedWrite(msgspec.Struct, frozen=True, tag="Prepared"):
    """A worker's report that it holds the lock and has its write ready, so that the tour can pause it before it sends it."""

    worker: int
    token: int
    after: int
    at: float


class StaleWrite(msgspec.Struct, frozen=True, tag="Stale"):
    """The outcome of a write that a worker sent after it was paused and had lost the lock.

    `counter_value` and `counter_token` are the counter's value and its last writer's fencing token just after that write.
    """

    worker: int
    token: int
    after: int
    at: float
    answers: tuple[str, ...]
    applied: bool
    counter_value: int
    counter_token: int


class WorkerFinished(msgspec.Struct, frozen=True, tag="Finished"):
    """A worker's report that it has finished, because the counter that all workers increment has reached its target value.

    `sessions` is the number of ZooKeeper sessions that it used.
    """

    worker: int
    at: float
    sessions: int


Record = Increment | RejectedWrite | LockHold | PreparedWrite | StaleWrite | WorkerFinished
decode_record: Final = msgspec.json.Decoder(Record).decode
encode_record: Final = msgspec.json.Encoder().encode


class Fault(msgspec.Struct, kw_only=True):
    """A fault that the tour injected: a kill or pause of the cluster's leader, or a pause of the worker that holds the lock.

    `workers_resumed_at` is when all workers were incrementing the shared counter again. `leader_after` is the node that was
    elected next, or 0 if the fault hit a worker.
    """

    kind: str
    target: str
    at: float
    workers_resumed_at: float = 0.0
    leader_before: int = 0
    leader_after: int = 0
    back: float = 0.0  # when the process was restarted or resumed


class Replica(msgspec.Struct, frozen=True):
    """A record of one node's final state, for comparing nodes: its log position, checksums and the workers' shared counter."""

    node: int
    slot: int
    index: int
    digest: str
    value: int
    version: int
    token: int
    full_slot: int  # the slot of its latest full state digest, or 0 if there is none
    full_digest: str


class LockHistory(msgspec.Struct, kw_only=True):
    """The record of the tour's demonstration of a lock: the workers' events, the injected faults and the nodes' final states."""

    total: int
    workers: int
    nodes: int = 3
    began: float = 0.0
    ended: float = 0.0
    increments: list[Increment] = []
    refusals: list[RejectedWrite] = []
    holdings: list[LockHold] = []
    prepared: list[PreparedWrite] = []
    stale: list[StaleWrite] = []
    finished: list[WorkerFinished] = []
    faults: list[Fault] = []
    replicas: list[Replica] = []
