"""The bounds of jobs, each with its reason and unit. Those that users meet stand in docs/guides/jobs.md, too."""

from __future__ import annotations

from typing import Final

BLOCK_BYTES: Final = 1 << 20  # of input, mapped at once: its words fit the processor's cache
BLOCK_ROWS: Final = 8_192  # the same for tables and topics
HEAD_BYTES: Final = 64 << 10  # by which a file's compression, encoding and dialect are told
RECORD_BYTES_MAX: Final = 64 << 20
FILE_COST_BYTES: Final = 256 << 10  # what opening a file counts as, where small ones share a split
TOPIC_RECORD_BYTES: Final = 256  # what a record of a topic counts as
MAPS_MAX: Final = 2_000  # then splits grow: a reducer holds a frame of each run
REDUCERS_MAX: Final = 1_000
REDUCER_BYTES: Final = 128 << 20  # of input for each reducer, unless told
FRAME_BYTES: Final = 256 << 10  # of a run of lines
FRAME_VALUES: Final = 8_192  # of a run of pairs
HOT_KEYS: Final = 16_384  # that a combiner's dict holds: about what the processor's cache does
SLOT_BYTES: Final = 40  # of a key's entry in a dict, or of a number in a list
TEXT_BYTES: Final = 56  # of a str or bytes object, without its content
SORT_SAMPLES: Final = 100  # places in the input
OUTPUTS_MAX: Final = 100  # named ones, of one task: each is an open file
COUNTERS_MAX: Final = 1_000  # of one task: they are in its commit
NAME_CHARS_MAX: Final = 200  # of a counter
RECORD_CHARS_SHOWN: Final = 500  # of a record
TRACE_CHARS: Final = 4_000  # the end of a traceback
LOG_CHARS: Final = 4_000  # kept of the start and of the end of a task's log: it is stored in the task's commit
LOGS_KEPT: Final = 20  # task logs of a step that is committed whole, which must fit one entry
SKIPPED_KEPT: Final = 10  # of one task, with their tracebacks; the others are counted
ENTRY_BYTES_MAX: Final = 900_000  # ZooKeeper takes 1 MB
STRAGGLER_FACTOR: Final = 2  # the median of its phase, before a task gets a second attempt
STRAGGLER_S: Final = 3.0  # and at least this
POLL_INTERVAL_S: Final = 0.25  # between two looks at workers and ledger
RETRY_S: Final = 0.5  # before a task that could not read or write is tried again; doubles
CONNECT_S: Final = 30.0  # to a Dask scheduler or a broker
CLUSTER_TIMEOUT_S: Final = 120.0  # then a coordinator whose cell is away gives up
FAILED_TASKS_MAX: Final = 3  # tasks that have used up their attempts, before the others are stopped
SUBPROCESS_IDLE_S: Final = 5.0  # then a process that ran attempts for a Dask worker ends
