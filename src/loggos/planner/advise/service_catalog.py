"""The services, with benchmark results and size limits that the advice rules use.

Keep this file consistent with README.md and bench/RESULTS.md, so that the advice promises only what exists.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

ServiceState = Literal["works today"]


class CatalogEntry(NamedTuple):
    """The description of one Loggos service for the architecture advice: its name, what it does, and whether it is built yet.

    `instead` names the established system to use if the service cannot handle the application's load. `beyond`
    names an alternative for requirements that even that kind of system cannot meet.
    """

    name: str
    what: str
    state: ServiceState
    instead: str
    beyond: str = ""


SERVICES: Final = (
    CatalogEntry(
        "coordination",
        "locks, elections, configuration, membership (as ZooKeeper)",
        "works today",
        "Apache ZooKeeper",
        "a database, or an object store",
    ),
    CatalogEntry("streams", "topics and consumer groups (Kafka's protocol)", "works today", "Apache Kafka or Redpanda"),
    CatalogEntry("files", "replicated files (WebHDFS and S3)", "works today", "HDFS, or an object store such as S3"),
    CatalogEntry("jobs", "MapReduce jobs on one machine or on Dask", "works today", "Dask or Apache Spark"),
    CatalogEntry("fleet", "placing processes on machines", "works today", "Nomad or Kubernetes"),
    CatalogEntry("balance", "spreading requests over servers", "works today", "HAProxy or Envoy"),
)

# Measured with three nodes on one 2-core machine, 100-byte values, and fdatasync on a quorum before every acknowledgement (see
# bench/RESULTS.md). Run `loggos bench coordination` to measure another machine.
WRITES_PER_S: Final = 12_194.0  # 50 clients, one write at a time each
WRITES_PIPELINED_PER_S: Final = 69_301.0
READS_PER_S: Final = 50_558.0
WRITE_MS: Final = 1.39  # one client, median
FAILOVER_MS: Final = 38.0  # median after the leader is killed
ITEM_KB_MAX: Final = 1024.0  # the maximum size of one request
TREE_GB_MAX: Final = 2.0  # rule of thumb: every node keeps the tree in memory and loads it at startup
CLIENTS_MAX: Final = 10_000  # rule of thumb: sessions per cluster
STREAM_MB_PER_S_MAX: Final = 200.0  # a rule of thumb: seven nodes, three replicas, pure Python
FILES_TB_MAX: Final = 50.0  # a rule of thumb: seven machines with a few disks each
