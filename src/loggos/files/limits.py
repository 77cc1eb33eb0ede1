"""The limits of the files service, each with its reason and unit. docs/reference/files.md lists those that affect users."""

from __future__ import annotations

from typing import Final

# --- namespace ------------------------------------------------------------------------------------------------------------------
NAME_BYTES_MAX: Final = 255  # as in HDFS
PATH_CHARS_MAX: Final = 8_000  # as in HDFS
PATH_DEPTH_MAX: Final = 100  # A change updates the usage totals of every ancestor directory.
CHILDREN_MAX: Final = 1 << 20  # per directory, as in HDFS
LEAF_ENTRIES_MAX: Final = 128  # per leaf (a page of directory entries), because each change copies one leaf
LEAF_BYTES_MAX: Final = 128 << 10  # for a leaf with several entries, which must fit one slice of the log's snapshot
ACL_ENTRIES_MAX: Final = 32  # access entries, and as many default entries, as in HDFS
XATTRS_MAX: Final = 32  # per inode, as in HDFS
XATTR_BYTES_MAX: Final = 16_384  # name plus value, as in HDFS
SNAPSHOTS_MAX: Final = 65_536  # per directory, as in HDFS
SNAPSHOTTABLE_DIRECTORIES_MAX: Final = 10_000  # Renaming or deleting a directory scans all their paths.
CONCAT_SOURCES_MAX: Final = 1_000  # One log entry removes them all.
EXTENTS_MAX: Final = 16_384  # per file: one log entry releases them all. HDFS allows 10,000 blocks.
SWEEP_ITEMS: Final = 1_000  # items of a deleted tree that one log entry releases, in about 4 ms
LISTING_ENTRIES: Final = 1_000  # per page, as in HDFS
BLOCKS_LISTED_MAX: Final = 50  # of one file in a response of GETREPLICAS, which is a page of the console
FSCK_LISTED_MAX: Final = 1_000  # missing blocks listed in one response
DIFF_ENTRIES_MAX: Final = 1_000_000  # per snapshot diff, which is held in memory to detect renames
FEED_ROWS_MAX: Final = 200_000  # unshipped changes, and as many unsettled removals. Each takes about 400 bytes of memory.
FEED_LAG_MS_MAX: Final = 3_600_000  # A change that has waited this long is left to a backup, and releases its blocks.

# --- objects ---
KEY_BYTES_MAX: Final = 1_024  # as in S3
OBJECT_HEADERS_BYTES_MAX: Final = 8 << 10  # stored with one object, in every node's memory
RESTORED_METADATA_BYTES_MAX: Final = 700 << 10  # enough for an object of 10,000 parts with SHA-256 checksums
CORS_BYTES_MAX: Final = 64 << 10  # per bucket, as in S3
COPY_SOURCES_MAX: Final = 8  # paths that a copy remembers, so that an erasure can report it
PARTS_MAX: Final = 10_000  # per multipart upload, as in S3
PART_BYTES_MIN: Final = 5 << 20  # except for the last part, as in S3
UPLOADS_MAX: Final = 10_000  # unfinished multipart uploads per bucket, because listing them sorts them all
UPLOAD_IDLE_MS: Final = 7 * 86_400_000  # A multipart upload that gets no part for this long is aborted.
UPLOAD_EXPIRY_CHECK_S: Final = 3_600
LISTING_HIDDEN_MAX: Final = 10_000  # After skipping this many entries, a page of an S3 listing ends early.

# --- proposing changes to the log -----------------------------------------------------------------------------------------------
BATCH_CHANGES_MAX: Final = 64  # per log entry, which takes about 2 ms to apply
BATCH_CHANGES_BYTES: Final = 256 << 10  # Further changes go into the next entry.
CHANGE_TIMEOUT_MS: Final = 20_000  # After this, the client gets the error that there is no quorum.
RETRY_MS: Final = 100
BATCH_GAP_MS: Final = 0.5  # the delay between two batches of reads or writes, per additional request in the first
BATCH_GAP_MS_MAX: Final = 10
REPLAY_BYTES: Final = 1 << 20  # Changes that a restart replays in about 0.2 s. Beyond this, an idle node takes a snapshot.
REPLAY_BUSY_FACTOR: Final = 8  # At this multiple of REPLAY_BYTES, a busy node takes a snapshot too.
IDLE_CHECK_MS: Final = 1_000

# --- blocks ---
REPLICATION_MAX: Final = 512  # as in HDFS
BLOCK_BYTES_MIN: Final = 1 << 20  # as in HDFS
BLOCK_BYTES_MAX: Final = 2 << 30  # Larger block sizes are capped at this, because an extent has 32-bit offsets.
MIN_REPLICATION: Final = 2  # durable replicas before a write is acknowledged, if the file and the cluster have that many
PIPELINE_PACKETS: Final = 6  # unacknowledged packets per upload
PACKETS_MAX: Final = 64  # unacknowledged packets per process
PLACEMENT_TIMEOUT_MS: Final = 10_000  # how long a write waits for enough nodes; a restarting node is back by then
JOIN_WAIT_MS: Final = 3_000  # how long a write waits for a node that is starting
REREPLICATION_WAIT_MS: Final = 60_000  # how long an upload waits for a second replica after its pipeline shrank to one node
PACK_IDLE_MS: Final = 300_000  # An idle block of small files is closed after this, so that its space can be reclaimed.
PACKS_OPEN_MAX: Final = 8  # Each replication factor up to this has its own block for small files. Re-replication adds the rest.
MERGE_EXTENTS: Final = 64  # This many small appends are merged into one extent.
MERGE_PACKETS_MAX: Final = 16  # The appends must total less than this, because the next append waits for the merge.
MERGE_GROWTH: Final = 8  # They must also total this multiple of the first one, so that no byte is rewritten often.
REPLICA_TIMEOUT_MS: Final = 20_000  # After this, a disk or a node counts as hung.
REPLICA_CONNECT_MS: Final = 3_000
EXCLUSION_MS: Final = 2_000  # A node that failed is the last choice for this long, plus twice the time that it wasted.
PEER_CALLS_MAX: Final = 64  # requests in progress per connection; reading pauses at this limit
PEER_CONNECTIONS_MAX: Final = 64  # incoming block transfer connections, besides one for each member of a cluster that has changed
CONCURRENT_SCANS_MAX: Final = 8  # long reads that bypass the page cache at the same time; each holds up to 3 read-ahead units
SCANS_REMEMBERED: Final = 128  # about as many long ranges as a node's page cache can hold
HANDLES_MAX: Final = 64  # open block files
PIN_S_MAX: Final = 3_600  # how long readers can keep the blocks of a replaced or deleted file on disk
PIN_IDLE_S_MAX: Final = 60  # how long one request can pin a version; a stalled download gets as long
PINNED_VERSIONS_BYTES_MAX: Final = 8 << 20  # Beyond this much memory, the least recently used versions lose their pins.
PINNED_VERSION_BYTES: Final = 800  # an estimate for one version, without its path and extents
PIN_QUERY_BLOCKS_MAX: Final = 10_000  # per request to another node, which answers without yielding

# --- background maintenance -----------------------------------------------------------------------------------------------------
RECONCILE_INTERVAL_MS: Final = 500  # between two passes over the blocks that changed
SLICE_ITEMS: Final = 250  # blocks or entries processed before yielding to the event loop
DELETION_DELAY_MS: Final = 3_000  # An unneeded replica is kept this long for reads in progress.
CONCURRENT_COPIES_MAX: Final = 4  # blocks that one node fetches at the same time
COPY_RETRY_MS: Final = 2_000  # doubles after each failure
REBOOT_GRACE_S: Final = 900  # the replicas of a node that was shut down are not replaced for at least this long
COPY_RETRY_MS_MAX: Final = 600_000
COPY_TRIES: Final = 3  # After this many local disk errors a node reports itself full, so that another node repairs the block.
# how long the node then reports itself full; also the delay before retrying a failed deletion
DISK_ERROR_BACKOFF_MS: Final = 30_000
MOVES_MAX: Final = 64  # balancer moves in progress
SHARE_CHECK_MS: Final = 1_000  # between two batches of moves to a node that has joined
SHARE_BLOCKS_PER_MS: Final = 20  # That pause grows with the blocks, because planning a batch reads them all.
SCRUB_CHECKPOINT_MS: Final = 60_000  # how often the scrubber saves its position
COMPACTION_MS: Final = 5_000  # between two compaction rounds while a disk is full; must exceed DELETION_DELAY_MS
COMPACTION_BLOCKS_MAX: Final = 16  # per round; their extents are held in memory
REPACK_BATCH_FILES: Final = 256  # small files that are moved together, so that they share pieces

# --- HTTP ---
HTTP_CONNECTIONS_MAX: Final = 1_024  # Each connection may hold about three packets.
HTTP_HEAD_BYTES_MAX: Final = 64 << 10  # as in Hadoop
HTTP_READ_AHEAD_BYTES: Final = 1 << 20  # received from a client and not yet consumed
SIGN_IN_REUSE_MS: Final = 60_000  # then a connection's credentials are verified again, so that it notices a retired CA
HTTP_IDLE_TIMEOUT_MS: Final = 60_000  # After this, the connection is closed and its upload's lease ends.
HTTP_CHUNKS_MAX: Final = 256  # separate buffers of a body; more are joined into one
SMALL_UPLOAD_MS: Final = 250  # An upload that is incomplete after this takes a lease.
OPEN_FILES_MAX: Final = 256  # paths in one response of OPENFILES or LISTDIRECTORIES
OPEN_FILES_BYTES: Final = 1 << 20  # That response takes no further file at this size.
OPEN_FILES_EACH_BYTES_MAX: Final = 128 << 10  # A larger file gains little from sharing a request.
OPEN_FILES_SLICE: Final = 32  # files that are read before yielding to the event loop, in about 1 ms
HTTP_PARSE_CACHE_SIZE: Final = 128  # parsed parameters and header sets; a client sends the same few for all paths
