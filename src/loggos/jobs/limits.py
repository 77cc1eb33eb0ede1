"""The limits of jobs, each with its reason and unit. docs/reference/jobs.md lists those that affect users."""

from __future__ import annotations

from typing import Final

BLOCK_BYTES: Final = 1 << 20  # input that a mapper processes at a time; small enough for the CPU cache
BLOCK_ROWS: Final = 8_192  # the same in rows, for tables and topics
HEAD_BYTES: Final = 64 << 10  # read to detect a file's compression, byte-order mark and dialect
RECORD_BYTES_MAX: Final = 64 << 20
FILE_COST_BYTES: Final = 256 << 10  # the cost of opening a file, when small files share a split
TOPIC_RECORD_BYTES: Final = 256  # the assumed size of a topic's record
MAPS_MAX: Final = 2_000  # Beyond this, splits grow, because a reducer holds one frame of each run.
REDUCERS_MAX: Final = 1_000
REDUCER_BYTES: Final = 128 << 20  # input per reducer, by default
FRAME_BYTES: Final = 256 << 10  # per frame of lines
FRAME_VALUES: Final = 8_192  # per frame of key-value pairs
COMBINER_KEYS_MAX: Final = 16_384  # keys in a combiner's dict, which then about fits the CPU cache
SLOT_BYTES: Final = 40  # the memory of a dict entry, or of a number in a list
TEXT_BYTES: Final = 56  # the memory of a str or bytes object, without its content
SORT_SAMPLES: Final = 100  # input ranges that are sampled for a sort
OUTPUTS_MAX: Final = 100  # named outputs per task; each is an open file
COUNTERS_MAX: Final = 1_000  # per task; they are stored in its commit
NAME_CHARS_MAX: Final = 200  # per counter name
RECORD_CHARS_SHOWN: Final = 500  # shown of a failed record
TRACE_CHARS: Final = 4_000  # kept from the end of a traceback
LOG_CHARS: Final = 4_000  # kept of the start and of the end of a task's log: it is stored in the task's commit
LOGS_KEPT: Final = 20  # task logs kept of a step that Dask runs as one task; they must fit one ledger entry
SKIPPED_KEPT: Final = 10  # skipped records per task that are kept with their tracebacks; the others are only counted
ENTRY_BYTES_MAX: Final = 900_000  # ZooKeeper limits a znode to 1 MB.
STRAGGLER_FACTOR: Final = 2  # A task gets a speculative attempt after this multiple of its phase's median duration.
STRAGGLER_S: Final = 3.0  # A task must also have run for at least this long.
POLL_INTERVAL_S: Final = 0.25  # between two polls of the workers and the ledger
RETRY_S: Final = 0.5  # the base of the exponential backoff after an I/O error
CONNECT_S: Final = 30.0  # the timeout for a Dask scheduler or a broker
CLUSTER_TIMEOUT_S: Final = 120.0  # After this, a coordinator that cannot reach its cluster gives up.
FAILED_TASKS_MAX: Final = 3  # When this many tasks have exhausted their attempts, the others are stopped.
SUBPROCESS_IDLE_S: Final = 5.0  # After this, an idle child process of a Dask worker exits.
