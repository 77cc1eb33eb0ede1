"""The bounds of files, each with its reason and unit. Those that users meet stand in docs/guides/webhdfs.md, too."""

from __future__ import annotations

from typing import Final

# --- names ---
NAME_BYTES_MAX: Final = 255  # as HDFS
PATH_CHARS_MAX: Final = 8_000  # as HDFS
PATH_DEPTH_MAX: Final = 100  # a change updates the sums of every folder above it
CHILDREN_MAX: Final = 1 << 20  # of one folder, as HDFS
LEAF_ENTRIES_MAX: Final = 128  # a change copies one leaf
LEAF_BYTES_MAX: Final = 128 << 10  # of one with several entries: a row must fit a slice of the log's snapshot
ACL_ENTRIES_MAX: Final = 32  # for access, and as many defaults; as HDFS
XATTRS_MAX: Final = 32  # of one file or folder, as HDFS
XATTR_BYTES_MAX: Final = 16_384  # name and value, as HDFS
SNAPSHOTS_MAX: Final = 65_536  # of one folder, as HDFS
SNAPSHOTTABLE_DIRECTORIES_MAX: Final = 10_000  # renaming or deleting a folder looks at all their paths
CONCAT_SOURCES_MAX: Final = 1_000  # one entry removes them all
EXTENTS_MAX: Final = 16_384  # of one file: deleting it lets go of each in one entry. HDFS allows 10,000 blocks
SWEEP_ITEMS: Final = 1_000  # of a deleted tree, that one entry lets go of: about 4 ms
LISTING_ENTRIES: Final = 1_000  # of one page, as HDFS
FSCK_LISTED_MAX: Final = 1_000  # missing blocks that one reply names
DIFF_ENTRIES_MAX: Final = 1_000_000  # of one report, which is held whole to find renames

# --- changes on their way to the log ---
BATCH_CHANGES_MAX: Final = 64  # of one entry: about 2 ms to apply
BATCH_CHANGES_BYTES: Final = 256 << 10  # more begin another entry
CHANGE_TIMEOUT_MS: Final = 20_000  # then the client is told that the cell does not answer
RETRY_MS: Final = 100
ROUND_GAP_MS: Final = 0.5  # between two rounds, for each further request that shared the first
ROUND_GAP_MS_MAX: Final = 10
REPLAY_BYTES: Final = 1 << 20  # of changes in the journal, that a restart applies in about 0.2 s: worth a snapshot in a lull
REPLAY_BUSY_FACTOR: Final = 8  # so many times that are worth one at any time
IDLE_CHECK_MS: Final = 1_000

# --- blocks ---
REPLICATION_MAX: Final = 512  # as HDFS
BLOCK_BYTES_MIN: Final = 1 << 20  # as HDFS
BLOCK_BYTES_MAX: Final = 2 << 30  # a file that asks for larger blocks is stored in these; an extent counts in 32 bits
MIN_REPLICATION: Final = 2  # before a write is acknowledged, where the file and the cluster have as many
PIPELINE_PACKETS: Final = 6  # of one upload, sent and not acknowledged
PACKETS_MAX: Final = 64  # the same of all uploads of a process
PLACEMENT_TIMEOUT_MS: Final = 10_000  # that a write waits for enough nodes: one that restarts is back by then
JOIN_WAIT_MS: Final = 3_000  # that it waits for a node that is starting
REREPLICATION_WAIT_MS: Final = 60_000  # that an upload waits for a second copy of a block whose pipeline shrank to one node
PACK_IDLE_MS: Final = 300_000  # then a pack is closed, so that its space can come back
PACKS_OPEN_MAX: Final = 8  # packs are kept apart by replication up to this; beyond, repair adds the further copies
MERGE_EXTENTS: Final = 64  # so many small appends are rewritten as one
MERGE_PACKETS_MAX: Final = 16  # if together they are less than this: an append waits for it
MERGE_GROWTH: Final = 8  # and so many times the first of them, so that no byte is rewritten often
REPLICA_TIMEOUT_MS: Final = 20_000  # then a disk or a node counts as hung
REPLICA_CONNECT_MS: Final = 3_000
EXCLUSION_MS: Final = 2_000  # a node that failed is the last choice for this long, and for twice the time that it wasted
PEER_CALLS_MAX: Final = 64  # of one connection, being answered; more are not read
PEER_CONNECTIONS_MAX: Final = 64
CONCURRENT_SCANS_MAX: Final = 8  # long ranges that are read past the page cache at once: each holds up to three strides
SCANS_REMEMBERED: Final = 128  # that are remembered: about what the page cache of a node could hold of them
HANDLES_MAX: Final = 64  # block files kept open

# --- upkeep ---
RECONCILE_INTERVAL_MS: Final = 500  # between two looks at what has changed
SLICE_ITEMS: Final = 250  # blocks or entries looked at between two turns of the loop
DELETION_DELAY_MS: Final = 3_000  # a replica that nobody needs stays this long, for reads that have begun
CONCURRENT_COPIES_MAX: Final = 4  # blocks that one node fetches at once
COPY_RETRY_MS: Final = 2_000  # doubles with each failure
COPY_RETRY_MS_MAX: Final = 600_000
COPY_TRIES: Final = 3  # that fail on its own disk, before a node counts as full, so that another repairs
DISK_ERROR_BACKOFF_MS: Final = 30_000  # for this long; and so long until it tries again to delete what it could not
MOVES_MAX: Final = 64  # of the balancer, at once
SCRUB_CHECKPOINT_MS: Final = 60_000  # how often the scrubber notes on disk how far it is
COMPACTION_MS: Final = 5_000  # between two rounds of compaction while a disk is full: longer than GARBAGE_MS
COMPACTION_BLOCKS_MAX: Final = 16  # of one round, whose extents are held in memory
REPACK_BATCH_FILES: Final = 256  # small files that are moved at once, so that they share pieces

# --- HTTP ---
HTTP_CONNECTIONS_MAX: Final = 1_024  # each may hold about three packets
HTTP_HEAD_BYTES_MAX: Final = 64 << 10  # as Hadoop
HTTP_READ_AHEAD_BYTES: Final = 1 << 20  # read from a client and not yet used
HTTP_IDLE_TIMEOUT_MS: Final = 60_000  # then a connection is closed, and its upload's lease ends
HTTP_CHUNKS_MAX: Final = 256  # of a body, held apart; more are joined
SMALL_UPLOAD_MS: Final = 250  # an upload that has not come whole by then takes a lease
HTTP_PARSE_CACHE_SIZE: Final = 128  # queries and sets of headers that stay parsed: a client sends the same few for all its paths
