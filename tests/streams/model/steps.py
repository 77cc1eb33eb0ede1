"""The steps of a sequence, as data. A step does not depend on any response, so the same sequence runs on both systems.

Each field lists the values that are drawn for it; a value that is listed twice is drawn twice as often. `topic` and `partition`
count among those that exist, and -1 names one that does not.
"""

from __future__ import annotations

from typing import Annotated, Any

import msgspec


class OneOf:
    def __init__(self, *values: Any) -> None:
        self.values = values


PROFILES: dict[str, dict[str, str]] = {
    "default": {},
    "keep": {"retention.ms": "-1", "segment.ms": "100"},
    "expire": {"retention.ms": "1000", "cleanup.policy": "delete"},
    "expire segments": {"retention.ms": "2000", "segment.ms": "1"},
    "no bytes": {"retention.bytes": "0"},
    "few bytes": {"retention.bytes": "3000", "segment.ms": "1"},
    "compact": {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"},
    "compact slowly": {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0"},
    "both": {"cleanup.policy": "compact,delete", "segment.ms": "1", "retention.ms": "2000", "min.cleanable.dirty.ratio": "0"},
    "append time": {"message.timestamp.type": "LogAppendTime"},
    "small": {"max.message.bytes": "2000"},
    "large": {"max.message.bytes": str(24 << 20)},
    "recompress": {"compression.type": "lz4"},
    "levels": {"compression.gzip.level": "5", "compression.lz4.level": "3", "compression.zstd.level": "2"},
    "bad name": {"no.such.setting": "1"},
    "bad value": {"retention.ms": "soon"},
}
VERSIONS = range(14)  # as many as the API with the most versions has
FLAWS = ("checksum", "control", "offset range", "two batches", "record missing", "record cut short", "no max timestamp")

Flag = Annotated[bool, OneOf(False, True)]
Rarely = Annotated[bool, OneOf(*[False] * 7, True)]
Index = Annotated[int, OneOf(*[0] * 10, 1, 1, 1, 1, 2, 2, -1)]
Slot = Annotated[int, OneOf(0, 0, 1)]
Profile = Annotated[str, OneOf(*PROFILES, "compact", "compact", "keep", "expire")]
Position = Annotated[str, OneOf("start", "start", "second", "middle", "middle", "last", "end", "beyond", "zero")]


class Step(msgspec.Struct, frozen=True, tag=True, omit_defaults=True, repr_omit_defaults=True):
    """One step of a sequence. `version` selects the API version of each of its requests, counting down from the highest."""

    version: Annotated[int, OneOf(*VERSIONS)] = 0


class Setup(Step, frozen=True):
    """The first step, which configures the simulated Loggos cluster. A run on Apache Kafka ignores these settings."""

    brokers: Annotated[int, OneOf(1, 1, 3)] = 1
    disk_latency_ms: Annotated[float, OneOf(0.2, 2.0, 10.0)] = 0.2


class CreateTopic(Step, frozen=True):
    name: Annotated[int, OneOf(0, 1, 2)] = 0
    partitions: Annotated[int, OneOf(1, 2, 2, 3)] = 1
    profile: Profile = "default"
    validate_only: Rarely = False


class OnTopic(Step, frozen=True):
    topic: Index = 0


class DeleteTopic(OnTopic, frozen=True):
    by_id: Flag = False
    recreate: Flag = False


class AddPartitions(OnTopic, frozen=True):
    more: Annotated[int, OneOf(1, 1, 2, 0, -1)] = 1


class Configure(OnTopic, frozen=True):
    profile: Profile = "default"
    how: Annotated[str, OneOf("set", "set", "replace", "delete")] = "set"


class Describe(OnTopic, frozen=True):
    by: Annotated[str, OneOf("name", "id", "id and empty name", "null", "empty")] = "name"


class OnPartition(OnTopic, frozen=True):
    partition: Index = 0


class Produce(OnPartition, frozen=True):
    """Produces a batch to one partition, or with `spread` to all partitions of the topic that have the same leader."""

    producer: Annotated[str, OneOf("plain", "plain", "plain", "idempotent", "idempotent", "txn0", "txn1")] = "plain"
    sequence: Annotated[str, OneOf(*["next"] * 9, "duplicate", "gap", "old epoch", "new epoch")] = "next"
    count: Annotated[int, OneOf(1, 1, 2, 3, 8, 40)] = 1
    content: Annotated[int, OneOf(*range(50))] = 0
    size: Annotated[str, OneOf(*["small"] * 10, "medium", "medium", "large", "limit", "over limit")] = "small"
    codec: Annotated[int, OneOf(0, 0, 0, 1, 2, 3, 4)] = 0
    level: Annotated[int, OneOf(1, 9)] = 1
    times: Annotated[str, OneOf(*["now"] * 8, "shuffled", "shuffled", "none", "ancient", "soon", "future")] = "now"
    keys: Annotated[str, OneOf(*["some"] * 6, "tombstones", "tombstones", "unique", "null")] = "some"
    flaw: Annotated[str, OneOf(*[""] * 35, *FLAWS)] = ""
    spread: Flag = False


class Fetch(OnPartition, frozen=True):
    position: Position = "start"
    isolation: Annotated[int, OneOf(0, 1)] = 0
    max_bytes: Annotated[int, OneOf(1 << 26, 1 << 26, 0, 1, 200, 1000, 70_000)] = 1 << 26
    partition_bytes: Annotated[int, OneOf(1 << 25, 1 << 20, 0, 1, 200, 1000, 70_000)] = 1 << 25
    min_bytes: Annotated[int, OneOf(0, 1, 1, 200, 1000, 70_000)] = 0
    session_id: Annotated[int, OneOf(0, 0, 0, -1, 77)] = 0
    spread: Flag = False


class ListOffsets(OnPartition, frozen=True):
    target: Annotated[str, OneOf("earliest", "latest", "max", "zero", "record", "record", "after record")] = "earliest"
    record: Annotated[int, OneOf(*range(20))] = 0
    isolation: Annotated[int, OneOf(0, 1)] = 0


class DeleteRecords(OnPartition, frozen=True):
    position: Position = "start"


class Pipeline(Step, frozen=True):
    """A write and a read of the same partition, sent together on one connection."""

    write: Produce | DeleteRecords = Produce()
    read: ListOffsets | Fetch = ListOffsets()


class Transact(OnPartition, frozen=True):
    """Acts on a transaction. Producer 0 uses version 1 of the transaction protocol, and producer 1 version 2 (KIP-890)."""

    producer: Annotated[int, OneOf(0, 1)] = 0
    action: Annotated[str, OneOf("commit", "commit", "abort", "abort", "init", "time out", "offsets")] = "commit"
    stale: Rarely = False


class Group(OnPartition, frozen=True):
    action: Annotated[str, OneOf("commit", "commit", "fetch", "fetch", "fetch all", "join", "leave")] = "commit"
    offset: Annotated[int, OneOf(0, 1, 17, 1 << 40)] = 0
    metadata: Annotated[str | None, OneOf("", None, "note")] = ""
    as_member: Annotated[bool, OneOf(True, True, False)] = True
    require_stable: Flag = False


class Wait(Step, frozen=True):
    """Lets time pass. With `settle`, waits until retention and compaction have done their work, and reads all records."""

    ms: Annotated[int, OneOf(5, 120, 250, 600)] = 5
    settle: Flag = False


class Restart(Step, frozen=True):
    """Restarts a broker. With `stay_down`, a broker in a cluster of three stays down until the next `Restart`."""

    node: Annotated[int, OneOf(0, 1, 2)] = 0
    how: Annotated[str, OneOf("shutdown", "kill", "power cut")] = "shutdown"
    stay_down: Flag = False


AnyStep = (
    Setup | CreateTopic | DeleteTopic | AddPartitions | Configure | Describe | Produce | Fetch | ListOffsets | DeleteRecords
    | Pipeline | Transact | Group | Wait | Restart
)  # fmt: skip
