"""The rows of the headline benchmark in the order of their measurement, and the systems that each one compares."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

from loggos.base.errors import ConfigError
from loggos.bench.headline import systems, workloads
from loggos.bench.headline.results import Sample
from loggos.bench.headline.systems import System, start_loggos

Start = Callable[[Path, ExitStack], System]


@dataclass(frozen=True, slots=True)
class Contender:
    """A system in a row. Within a group, contenders with the same `start` share a cluster."""

    label: str
    peer: str  # the value of --peer that selects it
    start: Start
    first_warm_up_s: float = 0.0
    topic_settings: dict[str, str] = field(default_factory=dict)
    rounds_max: int | None = None

    @property
    def is_loggos(self) -> bool:
        """Whether this is a version of Loggos, which has no compiler to warm."""
        return self.peer == "releases"


@dataclass(frozen=True, slots=True)
class Row:
    """A workload. Each of its `figures` ends with a unit: more is better for a rate ("/s"), and less for all others."""

    group: str
    key: str
    figures: tuple[str, ...]
    run_round: Callable[[System, float], list[Sample]]
    contenders: tuple[Contender, ...]  # this checkout comes first
    warm_up_weight: float = 1.0  # the relative length of its turns in a JVM's first warm-up
    is_fault: bool = False  # a fault is not repeated to warm a system


RELEASED: Final = "a4525bf9"  # the last release
LOGGOS: Final = (
    Contender("Loggos", "releases", start_loggos),
    Contender(RELEASED, "releases", partial(start_loggos, commit=RELEASED)),
)
SECURED: Final = (
    Contender("Loggos", "releases", partial(start_loggos, secure=True)),
    Contender(RELEASED, "releases", partial(start_loggos, commit=RELEASED, secure=True)),
)
SITES: Final = (
    Contender("Loggos", "releases", systems.start_site),
    Contender(RELEASED, "releases", partial(systems.start_site, commit=RELEASED)),
)
FIRST_RELEASE: Final = Contender("a63df9d", "releases", partial(start_loggos, commit="a63df9d"))
ETCD: Final = Contender("etcd", "etcd", systems.start_etcd)
ZOOKEEPER: Final = Contender("ZooKeeper", "zookeeper", systems.start_zookeeper, 110)
SECURED_ZOOKEEPER: Final = Contender("ZooKeeper", "zookeeper", systems.start_secured_zookeeper, 70)
KAFKA: Final = Contender("Kafka, not syncing", "kafka", systems.start_kafka, 180)
SYNCING_KAFKA: Final = replace(KAFKA, label="Kafka, syncing", topic_settings={"flush.messages": "1"})
SECURED_KAFKA: Final = replace(KAFKA, start=partial(systems.start_kafka, secure=True), first_warm_up_s=80)
HDFS: Final = Contender("HDFS", "hadoop", systems.start_hdfs, 90)

_ZNODES: Final = (*LOGGOS, ZOOKEEPER)
_WRITES: Final = (*_ZNODES, ETCD)
_STREAMS: Final = (*LOGGOS, KAFKA, SYNCING_KAFKA)
_FILES: Final = (*LOGGOS, HDFS)
_set_data = partial(workloads.znodes, "setData")


def _bulk(key: str, name: str, size: int) -> Row:
    figures = (f"produce {name}, records/s", f"consume {name}, records/s")
    return Row("streams", key, figures, partial(workloads.bulk_records, size), _STREAMS, 0.5)


# fmt: off
ROWS: Final = (
    Row("coordination", "set50", ("setData, 50 clients, writes/s",), partial(_set_data, 50), (*_WRITES, FIRST_RELEASE), 3),
    Row("coordination", "pipelined", ("setData, 12 clients × 64 pipelined, writes/s",),
        partial(_set_data, 12, depth=64), _WRITES),
    Row("coordination", "set1", ("setData, 1 client, writes/s", "setData, 1 client, p50 ms"),
        partial(_set_data, 1, latency="p50_ms"), _WRITES),
    Row("coordination", "get50", ("getData, 50 clients, reads/s", "getData, 50 clients, p99 ms"),
        partial(workloads.znodes, "getData", 50, latency="p99_ms"), _ZNODES),
    # Creates come last, and are a small part of the warm-up, because the tree keeps them.
    Row("coordination", "create50", ("create, 50 clients, writes/s",), partial(workloads.znodes, "create", 50), _ZNODES, 0.2),

    # ZooKeeper would wait for its configured 10 s (syncLimit × tickTime) in each pause.
    Row("failover", "pause", ("leader paused, ms without writes",),
        partial(workloads.leader_fault, is_pause=True), (*LOGGOS, ETCD), is_fault=True),
    Row("failover", "kill", ("leader killed, ms without writes",), workloads.leader_fault, _WRITES, is_fault=True),

    # Bulk comes first, since small requests need the longest warm-up.
    _bulk("records16k", "16 KB", 16_384),
    _bulk("records1k", "1 KB", 1_024),
    _bulk("records100", "100 B", 100),
    Row("streams", "unbatched", ("one-record batches, 50 producers, records/s",), workloads.unbatched, _STREAMS, 8),
    Row("streams", "latency", ("end to end at 1,000 records/s, p50 ms", "end to end at 1,000 records/s, p99 ms"),
        workloads.record_latency, _STREAMS, 4),
    Row("streams", "broker-kill", ("broker killed, ms without acknowledgements",),
        workloads.broker_kill, (*LOGGOS, replace(KAFKA, rounds_max=1)), is_fault=True),

    Row("files", "large", ("write a large file, MB/s", "read a large file, MB/s"), workloads.large_file, _FILES, 0.2),
    Row("files", "small", ("write 10 KB, 32 clients, files/s", "read 10 KB, 32 clients, files/s"),
        workloads.small_files, _FILES, 2),
    Row("files", "rename32", ("rename, 32 clients, files/s",), partial(workloads.renames, 32), _FILES, 3),
    Row("files", "rename1", ("rename, 1 client, files/s",), partial(workloads.renames, 1), _FILES, 0),
    # A secured HDFS needs Kerberos, so this row shares the plain one.
    Row("files", "secured-small", ("secured: write 10 KB, 32 clients, files/s", "secured: read 10 KB, 32 clients, files/s"),
        workloads.small_files, (*SECURED, replace(HDFS, label="HDFS, not secured")), 0),

    Row("secured", "secured-set50", ("secured: setData, 50 clients, writes/s",),
        partial(_set_data, 50), (*SECURED, SECURED_ZOOKEEPER), 4),
    Row("secured", "secured-records1k", ("secured: produce 1 KB, records/s", "secured: consume 1 KB, records/s"),
        partial(workloads.bulk_records, 1_024), (*SECURED, SECURED_KAFKA), 2),

    Row("process", "commands", ("`loggos --version`, ms", "`loggos status`, ms"), workloads.commands, LOGGOS),
    Row("process", "up", ("`loggos up` until ready, ms",), workloads.cold_start, LOGGOS),
    Row("process", "idle", ("idle CPU of three nodes, % of a core",), workloads.idle, LOGGOS),

    Row("site", "idle-site", ("idle site: CPU of Loggos, % of a core", "idle site: memory of Loggos, MiB"),
        workloads.idle_site, SITES),
    # The last release has one replica of a database by default, so it would not fail over.
    Row("site", "pulled-plug",
        ("the primary's machine dies: s without commits", "the longest wait of a visitor, s", "failed visits"),
        workloads.pulled_plug, (Contender("Loggos", "releases", systems.start_machines),), is_fault=True),
)
# fmt: on


def select(only: Sequence[str], peers: Sequence[str]) -> list[Row]:
    """Return the named rows and groups with the named peers, where no name means all. Raises ConfigError for an unknown row."""
    known = dict.fromkeys(name for row in ROWS for name in (row.group, row.key))
    if unknown := [name for name in only if name not in known]:
        raise ConfigError(f"unknown group or row {', '.join(unknown)}: choose among {', '.join(known)}")
    chosen = []
    for row in ROWS:
        others = [each for each in row.contenders[1:] if not peers or each.peer in peers]
        is_named = not only or row.group in only or row.key in only
        if is_named and (others or not peers or "none" in peers):
            chosen.append(replace(row, contenders=(row.contenders[0], *others)))
    if not chosen:
        raise ConfigError(f"no chosen row is compared with {', '.join(peers)}: change --only or --peer")
    return chosen
