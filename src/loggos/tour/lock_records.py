"""The records of the lock chapter: what workers report, as one JSON object per line, and what the tour observes about the
cluster.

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
    """The content of the counter's znode.

    `last` maps each worker to the sequence number of its last accepted write. That resolves an unknown outcome exactly, however
    many other writes have followed.
    """

    value: int
    token: int = 0
    worker: int = 0
    last: dict[str, int] = {}


class Increment(msgspec.Struct, frozen=True, tag=True):
    """An accepted increment. `mzxid` is 0 if it is unknown, because the outcome was resolved after later writes."""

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
    """A write that the server rejected definitively."""

    worker: int
    sequence: int
    token: int
    after: int
    at: float
    answers: tuple[str, ...]


class LockHold(msgspec.Struct, frozen=True, tag="Holding"):
    """One hold of the lock by a worker, from the request to the release."""

    worker: int
    token: int
    asked: float
    acquired: float
    released: float
    increments: int


class PreparedWrite(msgspec.Struct, frozen=True, tag="Prepared"):
    """A lock holder has read the counter and prepared its write, and is waiting to be paused."""

    worker: int
    token: int
    after: int
    at: float


class StaleWrite(msgspec.Struct, frozen=True, tag="Stale"):
    """The outcome of the prepared write after the pause. `counter_value` and `counter_token` show the counter at that time."""

    worker: int
    token: int
    after: int
    at: float
    answers: tuple[str, ...]
    applied: bool
    counter_value: int
    counter_token: int


class WorkerFinished(msgspec.Struct, frozen=True, tag="Finished"):
    """A worker has seen the counter reach the total. `sessions` is the number of sessions that it used."""

    worker: int
    at: float
    sessions: int


Record = Increment | RejectedWrite | LockHold | PreparedWrite | StaleWrite | WorkerFinished
decode_record: Final = msgspec.json.Decoder(Record).decode
encode_record: Final = msgspec.json.Encoder().encode


class Fault(msgspec.Struct, kw_only=True):
    """An injected fault.

    `workers_resumed_at` is when all workers were making increments again. `leader_after` is 0 if the fault hit a worker.
    """

    kind: str
    target: str
    at: float
    workers_resumed_at: float = 0.0
    leader_before: int = 0
    leader_after: int = 0
    back: float = 0.0  # when the process was restarted or resumed


class Replica(msgspec.Struct, frozen=True):
    """A node's final state: the status from its console, and the counter as a client reads it from this node."""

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
    """The history of the lock chapter, which the checks evaluate."""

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
