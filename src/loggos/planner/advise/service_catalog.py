"""What Loggos has today and what is planned, with the figures that its own benchmarks measured. Data.

Keep it in step with the table in README.md and with bench/RESULTS.md: advice that promises what is not there is worse than none.
"""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

ServiceState = Literal["works today", "a library today", "planned"]


class CatalogEntry(NamedTuple):
    """`instead`: the well-known system for what Loggos does not do yet. `beyond`: for needs that no system of its kind meets."""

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
    CatalogEntry("files", "replicated files (WebHDFS)", "works today", "HDFS, or an object store such as S3"),
    CatalogEntry("jobs", "MapReduce jobs on one machine or on Dask", "works today", "Dask or Apache Spark"),
    CatalogEntry("fleet", "placing processes on machines", "planned", "Nomad or Kubernetes"),
    CatalogEntry("balance", "spreading requests over servers", "a library today", "HAProxy or Envoy"),
)

# Three nodes on one machine with 2 cores, 100-byte values, fdatasync by a quorum before every acknowledgement: bench/RESULTS.md.
# Another machine differs; `loggos bench coordination` measures it.
WRITES_PER_S: Final = 13_111.0  # 50 clients, one write at a time each; p99 8.5 ms
WRITES_PIPELINED_PER_S: Final = 78_882.0
READS_PER_S: Final = 46_867.0
WRITE_MS: Final = 1.16  # one client, median
FAILOVER_MS: Final = 27.0  # the leader is killed: median; 0.6 s if it is only paused
NODE_MIB: Final = 66.0  # resident, after that run
ITEM_KB_MAX: Final = 1024.0  # one request
TREE_GB_MAX: Final = 2.0  # a rule of thumb: all of it is in every node's memory, and is read at every start
CLIENTS_MAX: Final = 10_000  # a rule of thumb: sessions of one cell
NODES_MAX: Final = 7  # what Loggos is built for
STREAM_MB_PER_S_MAX: Final = 200.0  # a rule of thumb: seven nodes, three replicas, pure Python
FILES_TB_MAX: Final = 50.0  # a rule of thumb: seven machines with a few disks each
