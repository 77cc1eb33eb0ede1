"""The limits on queues, buffers, loops and retries, each with its unit and its reason.

A name ends in its unit. A "turn" is one iteration of the event loop. Tests pass smaller limits as constructor arguments.
"""

from __future__ import annotations

from typing import Final

# --- consensus -----------------------------------------------------------------------------------------------------------
HEARTBEAT_MS: Final = 50  # the leader's heartbeat interval; session heartbeats are relayed at the same rate
ELECTION_TIMEOUT_MS: Final = 500  # silence before a follower suspects a leader that is still connected (paused, partitioned)
ELECTION_JITTER_MS: Final = 250  # random addition, so that two candidates rarely start together
# a follower counts as unreachable only if the leader reports so for this long: after a pause its replies are still in flight
UNREACHABLE_GRACE_MS: Final = 150
PRE_VOTE_RETRY_MS: Final = 50  # a candidate repeats an unanswered pre-vote after this long
RETRANSMIT_MS: Final = 100  # unacknowledged Accepts are sent again after this long
RETRANSMIT_BACKOFF_MS_MAX: Final = 2_000  # upper bound of that delay, which grows on slow links and without progress
RETRANSMIT_BYTES_MAX: Final = 512 << 10  # entries per retransmission, unless one is larger; see LEARN_BYTES_MAX
IN_FLIGHT_SLOTS_MAX: Final = 8  # slots proposed and not yet chosen
# at most this much of the time between two ticks counts towards timeouts; the rest is this node's own pause, during which replies
# went unread. It is far above a tick (10 ms), so that a busy node still notices silent peers
PAUSE_COUNTED_MS_MAX: Final = 100
TURN_MS_MAX: Final = 20  # consensus work per turn: the rest of a long backlog waits for the next turn
# while a slot is in flight, the next batch keeps growing, unless it has reached this size or the last slot is this old (checked
# within a tick). Nearby disks and links do best with few large slots, distant ones with many in parallel
EARLY_SLOT_BYTES: Final = 16 << 10
EARLY_SLOT_MS: Final = 2
# when a slot is chosen, its clients usually write again. The next slot waits until this share of the writers in or behind that
# slot is back, but no longer than this time
GROUP_COMMIT_WAIT_SHARE: Final = 0.75
GROUP_COMMIT_WAIT_MS: Final = 1
GROUP_COMMIT_SKIPS_MAX: Final = 63  # slots that skip the wait after a wait that gained nothing: 1, 3, 7, … up to this
WINDOW_SLOTS: Final = 64  # Paxos's alpha: a proposer works only this far beyond its chosen prefix (safety rule 4)
BATCH_BYTES_MAX: Final = 1 << 20  # payload of one slot, unless a single command is larger; bounds one disk write
COMMAND_BYTES_MAX: Final = (1 << 20) + 4096  # one ZooKeeper request, plus the header of the command that carries it
MESSAGE_ENTRIES_BYTES_MAX: Final = 4 << 20  # entries in one peer message
# entries per catch-up reply, unless one is larger. A heartbeat may queue behind it (85 ms at 6 MB/s), and one reply per round
# trip is still 5 MB/s at 100 ms
LEARN_BYTES_MAX: Final = 512 << 10
FETCH_BACKOFF_MS_MAX: Final = 2_000  # an unanswered Fetch is repeated after RETRANSMIT_MS, doubling up to this
FETCH_TIMEOUT_MS_MAX: Final = 10_000  # upper bound of the Fetch timeout on links that were measured to be slow
LOG_TAIL_BYTES: Final = 8 << 20  # applied entries kept in memory for followers that lag slightly
LOG_TAIL_PINNED_BYTES_MAX: Final = 256 << 20  # the same during a snapshot transfer; beyond it the transfer restarts
# after a lost connection, voters campaign in id order, this far apart: few split votes, and a quick failover
ELECTION_STAGGER_MS: Final = 20
CANDIDATE_GRACE_MS: Final = 100  # after a promise, a voter grants no other candidate a pre-vote for this long
CANDIDATE_DISK_MS_MAX: Final = 10_000  # extension of that on slow disks: twice the recent write time, up to this
SNAPSHOT_WAIT_MS: Final = 2_000  # a node that was offered a snapshot fetches entries again after this long
READ_ROUNDS_MAX: Final = 8  # read barrier rounds in flight; later barriers share the next round
READ_WAITING_MAX: Final = 4_096  # barriers that wait on one node, or requests on the leader; more are rejected

# --- storage -------------------------------------------------------------------------------------------------------------
SEGMENT_BYTES: Final = 16 << 20  # one journal file, preallocated with zeros
REPLAY_BATCH_BYTES: Final = 1 << 20  # chosen entries released or replayed at a time at startup
FIRST_SEGMENT_BYTES: Final = 1 << 20  # smaller, so that a new node need not write 16 MiB of zeros before it serves
# a snapshot is taken when the journal has grown by this much, or by the last snapshot's size if that is larger
SNAPSHOT_JOURNAL_BYTES: Final = 64 << 20
SNAPSHOT_JITTER_STEPS: Final = 1_000  # each node picks one of this many points between half and all of that
SNAPSHOT_LOW_DIVISOR: Final = 8  # on a nearly full disk, SNAPSHOT_JOURNAL_BYTES is divided by this
SNAPSHOT_SLICE_BYTES: Final = 256 << 10  # one chunk of a snapshot: about 2 ms of encoding
SNAPSHOTS_KEPT: Final = 2
SNAPSHOT_CHUNKS_AHEAD: Final = 16  # chunks sent and not yet stored by the receiver: about 4 MB
# a transfer without progress on either side for this long is abandoned; the receiver then requests it again
SNAPSHOT_TRANSFER_STALL_MS: Final = 10_000
SNAPSHOT_YIELD_MS: Final = 2_000  # a transfer that stalls for this long may be replaced by one from the leader
SNAPSHOT_TRIES_MAX: Final = 2  # snapshots taken for one transfer until one connects to the log in memory
LOG_PIN_IDLE_MS: Final = 10_000  # the log is unpinned for a snapshot's receiver that fetches nothing for this long
SNAPSHOT_FRAME_BYTES_MAX: Final = 16 << 20  # one chunk of a snapshot: checked before it is allocated
SNAPSHOT_SYNC_BYTES: Final = 8 << 20  # a snapshot is synced each time this much is written, so that the last sync is short
BULK_PAGES_BYTES: Final = 32 << 20  # a data process's buffer pool for packets between sockets and disk
DIRECT_BULK_BYTES: Final = 4 << 20  # rarely read bulk data bypasses the page cache in pieces of up to this size
DIRECT_WRITE_BYTES_MAX: Final = 1 << 18  # a journal batch of up to this size bypasses the page cache
JOURNAL_SECTOR_BYTES: Final = 512  # batches start on a sector, so that a torn write touches no sector of an earlier batch
# zeros per write when a segment is preallocated; small, because the disk is shared with the hot path
JOURNAL_FILL_BYTES: Final = 1 << 20
# a leader steps down when its disk lags behind the quorum's for this long (safety rule 10), plus twice the quorum's write time,
# plus the time that a slow disk (an SD card, a busy HDD) needs for the pending bytes
DISK_ANSWER_TIMEOUT_MS: Final = 400
DISK_BYTES_PER_MS_MIN: Final = 8 << 10
# entries merged into one journal batch; further Readys form the next batch
PERSIST_BATCH_BYTES_MAX: Final = 8 << 20
# entries waiting for a slow, full or hung disk; beyond it the node accepts no more until half of them are written
PERSIST_PENDING_BYTES_MAX: Final = 32 << 20
DISK_FULL_RETRY_MS: Final = 500  # retry interval of a write that found the disk full
DISK_HANG_STOP_MS: Final = 30_000  # the node stops when a write has hung for this long
DISK_RESERVE_BYTES: Final = 64 << 20  # below this free space writes are rejected; the rest is kept for snapshots
# on a small volume, a segment, the journal between snapshots, the reserve and the log file take at most 1/N of it. Three
# segments, two such stretches of journal and three snapshots must fit, if necessary for three nodes
SEGMENT_VOLUME_SHARE: Final = 32
SNAPSHOT_JOURNAL_VOLUME_SHARE: Final = 16
RESERVE_VOLUME_SHARE: Final = 8
LOG_FILE_VOLUME_SHARE: Final = 64
NEW_NODE_BYTES_MIN: Final = 8 << 20  # free space that a new node needs: two journal segments and a first snapshot
VOLUME_BYTES_MIN: Final = 16 << 20  # smallest volume: a 1 MiB request takes 1 MiB in each of two snapshots and the journal
DISK_SPACE_CHECK_MS: Final = 1_000  # interval of the free space check, which runs off the hot path
DISK_LOW_RESIGN_MS: Final = 10_000  # a leader that is low on space resigns this often, as another voter may have space
JOURNAL_HOLD_BYTES_MAX: Final = 4 << 10  # a batch up to this size is submitted at the end of the turn, a larger one at once
DISK_CLOSE_TIMEOUT_MS: Final = 5_000  # on close, writes that the disk has not confirmed by then are abandoned
CACHE_DROPPED_BYTES: Final = 128 << 10  # an unread file's data leaves the page cache in pieces of this size, while still hot
PARALLEL_SYNCS_MAX: Final = 8  # files synced in parallel; more gained nothing on the disks that were measured

# --- node ----------------------------------------------------------------------------------------------------------------
PEER_FRAME_BYTES_MAX: Final = 16 << 20
PEER_QUEUE_BYTES_MAX: Final = 32 << 20  # unsent bytes per peer; beyond it messages are dropped, and consensus retransmits
PEER_RECONNECT_MS: Final = 50
SOLE_VOTER_WAIT_MS: Final = 10 * PEER_RECONNECT_MS  # an empty secured node waits so long for peers before it starts alone
VOTERS_MAX: Final = 7  # further nodes that want to vote stay learners until a voter leaves
MEMBERS_CHECK_MS: Final = 100  # how often a node checks for peers to promote or drop, and repeats a request about members
MEMBERS_REQUEST_MS: Final = 15_000  # a request about members fails if no leader has answered by then
MEMBERS_PATIENCE_MS: Final = 2_000  # a request that is refused because nodes lag or are away is repeated for this long
MEMBERS_REQUESTS_MAX: Final = 64  # requests about members that one node has in progress
UNPAIRED_VOTER_MS: Final = 10_000  # the first of two promotions is undone if the second is not possible for this long
REMOVED_STOP_MS: Final = 1_000  # a removed node stops this long after it learns of that, so that it can answer its operator
PEER_REFUSAL_LOG_MS: Final = 60_000  # a peer rejection with the same reason is logged at most this often
PEER_REFUSALS_KNOWN_MAX: Final = 100  # distinct reasons remembered; further ones are not logged
# timeout of one connection attempt, far above a round trip between regions. Without it the kernel would resend the SYN after 1,
# 2, 4, 8, … s, and a peer that came back would wait for the next one
PEER_DIAL_MS: Final = 1_000
PEER_HELLO_RETRY_MS: Final = 1_000  # interval at which a peer's hello is requested while it is unknown
PEER_SUSPECT_MS: Final = 1_000  # a connection older than this is reopened when the peer turns out to have been away
PEER_HANDSHAKES_MAX: Final = 64  # peer connections that have sent no hello yet; beyond it the oldest is closed
PEER_HELLO_DEADLINE_MS: Final = 5_000  # a connection without a hello by then is closed; real peers send it at once
PEER_HELLO_BYTES_MAX: Final = 64 << 10  # bytes accepted before the hello is complete; a hello has a few hundred
# a connection is closed when sent bytes stay unacknowledged for this long. TCP alone would wait up to 120 s between
# retransmissions, and a peer that came back would receive nothing meanwhile
PEER_USER_TIMEOUT_MS: Final = 5_000
PROPOSALS_BYTES_MAX: Final = 16 << 20  # pending proposals of one node; beyond it the listeners stop reading
LOG_EVENTS_BURST: Final = 20  # log lines of one kind that services may write in a burst
LOG_EVENTS_PER_S: Final = 1.0  # their sustained rate, so that a client cannot fill the disk or drown other lines
LOG_FILE_BYTES_MAX: Final = 16 << 20  # size of the log file in the data directory; one rotated file is kept
IDLE_TICK_MS: Final = 200  # the coordination service's tick without sessions; well below LOOP_STALL_MS
TICK_MS: Final = 10  # the replica's tick while it has work; an idle one ticks every HEARTBEAT_MS
# the fallback jump of the index in a recovery, which must exceed what the lost nodes may have issued. At 50,000 operations per
# second it lasts 11 years; session ids allow for 2,000 such jumps
RECOVERY_INDEX_GAP: Final = 1 << 44
FIRST_START_LOG_MS: Final = 2_000  # how often a node logs that it is waiting for the other initial voters
NO_LEADER_LOG_MS: Final = 5_000  # how often a node checks whether to log why there is no leader
# timeout of a read barrier. It may wait behind two writes on the leader's disk and two on the followers', which take 3 s each on
# a slow disk. A partitioned node disconnects its clients long before
BARRIER_TIMEOUT_MS: Final = 15_000

LEVEL_REQUEST_MS: Final = 1_000  # how often a follower asks the leader to activate a feature level that it needs
REGISTRATION_LEASE_MS: Final = 6_000  # a registered process without a heartbeat for this long is fenced
HEARTBEATS_PER_LEASE: Final = 20  # two thirds of these may be lost before the process stops acting on its own
REGISTRATION_ADDRESSES_MAX: Final = 32  # addresses of one registered process, one per protocol
REGISTRATION_RETRY_MS: Final = 2_000  # a registration command that was not applied by then is proposed again
FENCES_PER_TICK_MAX: Final = 64  # each is one command (safety rule 16)
CONTROLLER_COMMANDS_MAX: Final = 256  # commands that one controller may have in flight
CONTROLLER_RETRY_MS: Final = 200  # delay after a controller's proposal was lost or rejected

# delay before an exited child process is restarted; it doubles each time, and is reset after a steady run
PROCESS_RESTART_MS_MIN: Final = 100
PROCESS_RESTART_MS_MAX: Final = 30_000
PROCESS_STEADY_MS: Final = 60_000
PROCESS_CRASH_LOOP_EXITS: Final = 3  # this many exits without a steady run between them are a crash loop
PROCESS_STOP_MS: Final = 3_000  # time that a child process has to shut down when the node stops
PROCESS_HANG_MS: Final = 10_000  # a fenced process that still runs and has not registered again by then is killed
PROCESS_CHECK_MS: Final = 1_000  # interval of that check
DEREGISTER_WAIT_MS: Final = 1_000  # a stopping node waits this long for the log to record that its processes exited
METRICS_REPORT_MS: Final = 1_000  # how often a data process reports its metrics to the control process
METRICS_AGE_MS_MAX: Final = 5_000  # older metrics are not exported: the process hangs or has exited
CHILD_OUTPUT_BYTES_KEPT: Final = 4 << 10  # the end of a child's output; its last line gives the reason for its exit
CHILD_LOCK_WAIT_MS: Final = 10_000  # wait for a killed predecessor to release the data directory

# file descriptors not available for clients: about 30 for the journal, snapshots, logs, listeners and the loop, and up to 96
# (with asyncio's own loop) for connections that were accepted in one turn and not yet rejected
DESCRIPTORS_RESERVED: Final = 128
DESCRIPTORS_PER_PEER: Final = 4  # one connection each way, and each once more while it is replaced
MINOR_LISTENER_SHARE: Final = 16  # the console and peer handshakes each get at most 1/N of the descriptors

REMOTE_CREDIT_BYTES: Final = 4 << 20  # commands that one subscriber process has proposed and not seen applied
REMOTE_QUEUE_BYTES_MAX: Final = 32 << 20  # unsent bytes per subscriber; beyond it the subscriber is disconnected and resyncs
REMOTE_BACKLOG_BYTES_MAX: Final = 256 << 20  # log that a subscriber buffers while its initial state is arriving
REMOTE_CONNECTIONS_MAX: Final = 64  # subscriber processes per node, including those that are reconnecting
REMOTE_OPEN_DEADLINE_MS: Final = 10_000  # a local connection that has not sent OPEN by then is closed
REMOTE_STALL_MS: Final = 10_000  # a subscriber that reads none of its snapshot for this long is disconnected
REMOTE_STATE_TURN_MS: Final = 2  # time per turn for sending state to a subscriber, or for restoring it there
REMOTE_PROGRESS_MS: Final = 250  # how often a subscriber is sent the index while no command concerns it
REMOTE_RECONNECT_MS: Final = 50
REMOTE_BARRIERS_MAX: Final = 8  # barrier rounds in flight per subscriber; later barriers share the next round
REMOTE_BATCH_BYTES: Final = 4 << 20  # a larger batch is sent to a subscriber in several frames

# --- coordination and the ZooKeeper listener ------------------------------------------------------------------------------------
JUTE_FRAME_BYTES_MAX: Final = 0xFFFFF  # jute.maxbuffer: 1,048,575
SESSION_TICK_MS: Final = 2_000  # ZooKeeper's tickTime: session timeouts are clamped to [2, 20] ticks
SESSION_TICK_MS_MIN: Final = 50  # a shorter tick would expire sessions between two heartbeats (HEARTBEAT_MS)
SESSION_TICK_MS_MAX: Final = (2**31 - 1) // 20  # a session timeout of 20 ticks travels in a signed 32-bit field
CONNECTIONS_MAX: Final = 20_000  # client connections; fewer if the file descriptor limit is lower
CONNECTIONS_MIN: Final = 16  # a node does not start if its descriptor limit allows fewer clients
IDLE_CONNECTION_SCAN_MAX: Final = 1_024  # connections without a session that are scanned, oldest first, for one to evict
CONNECT_DEADLINE_MS: Final = 10_000  # a connection that has not sent its connect request by then is closed
# unread replies per client; beyond it the connection is closed. This fits the largest listing plus 16 MiB
CLIENT_OUTPUT_BYTES_MAX: Final = 48 << 20
CLIENT_PIPELINE_MAX: Final = 10_000  # unanswered requests per connection; beyond it the server stops reading
# partial requests, queued requests and unread output of all clients of a node; beyond it the largest holders are disconnected.
# This fits two clients that read nothing, four of the largest listings, or 128 of the largest requests
CLIENTS_HELD_BYTES_MAX: Final = 128 << 20
CLIENTS_HELD_PAUSE_BYTES: Final = 64 << 20  # the same total; beyond it the server stops reading from the largest holders
CLIENTS_HELD_CHECK_MS: Final = 1_000  # interval of that check; sorting 20,000 connections takes about 10 ms
# time from a request's first byte to its last, unless the maximum session timeout is longer: 1 MiB at 280 kbit/s. In ZooKeeper
# only complete requests keep a session alive
FRAME_DEADLINE_MS: Final = 30_000
# a client that has seen a later zxid than this node waits this long for it to catch up, then tries another node. The wait grows
# to twice the last catch-up time, up to the maximum, or the client would find no node when all are slow
CATCH_UP_WAIT_MS: Final = 200
CATCH_UP_WAIT_MS_MAX: Final = 2_000
CLIENT_EARLY_BYTES_MAX: Final = 64 << 10  # bytes read from a client before its connect request is answered
PATH_BYTES_MAX: Final = 4_096
MULTI_OPERATIONS_MAX_BEFORE_LEVEL_4: Final = 10_000  # from level 4 on, only the request size limits them, as in ZooKeeper
MULTI_READS_MAX: Final = 10_000
# the listing of one znode's children: 500,000 names of 60 bytes, more than any known use
CHILDREN_BYTES_MAX: Final = 32 << 20
CHILDREN_BYTES_MAX_BEFORE_LEVEL_4: Final = JUTE_FRAME_BYTES_MAX
LISTING_LOOSE_NAMES_MAX: Final = 2_000  # names encoded again for each listing (0.7 ms); further names are cached encoded
# size of one page of encoded names: removing a name costs 1 µs, and a 32 MiB listing consists of 4,000 pages
LISTING_PAGE_BYTES: Final = 8 << 10
LOCK_QUEUE_MAX: Final = 10_000  # contenders for a lock that another service binds to; all are examined (safety rule 16)
EPHEMERALS_PER_SESSION_MAX: Final = 50_000  # bounds the work of closing one session (safety rule 16)
AUTH_IDS_PER_CONNECTION_MAX: Final = 64
WATCHES_PER_CONNECTION_MAX: Final = 200_000

# --- streams -----------------------------------------------------------------------------------------------------------------
TOPIC_NAME_CHARACTERS_MAX: Final = 249  # as in Apache Kafka: with the partition number it still fits in a file name
LEADERS_REVIEW_MS: Final = 60_000  # how often leadership returns to the preferred replicas
PARTITION_MOVES_MAX: Final = 8  # partitions that the rebalancer copies at a time, so that clients keep most of the bandwidth
REBALANCE_PAUSE_MS: Final = 250  # between two rounds of the rebalancer
REBALANCE_PARTITIONS_PER_MS: Final = 5  # the pause grows with the partitions, because a round reads them all
ELECTIONS_PER_COMMAND_MAX: Final = 200  # partitions that get a leader by one entry: about 2 ms to apply
OFFSET_COMMIT_BYTES_MAX: Final = 100 << 10  # offsets committed by one entry: about 1,000
GROUP_OFFSETS_PER_COMMAND_MAX: Final = 1_000  # offsets deleted by one entry
GROUP_REVIEW_MS: Final = 600_000  # how often a coordinator checks for expired offsets
GROUP_REBALANCES_KEPT: Final = 8  # rebalances remembered per group, with their reasons
GROUP_BYTES_MAX: Final = 900 << 10  # metadata and assignments of one group; they must fit in one command
GROUP_LATE_MS: Final = 2_000  # a coordinator whose tick is this late was stalled, and expires no member for that time
CONSUMER_SESSION_MS: Final = 45_000  # session timeout of the consumer protocol (server-side assignment), as in Apache Kafka
PATTERN_CHARACTERS_MAX: Final = 16 << 10  # length of a member's subscription pattern
PATTERN_MEMORY_BYTES: Final = 128 << 10  # per compiled pattern; then a match takes at worst about 1 ms, and typically 10 µs
PATTERN_NAMES: Final = 20  # topic names matched before yielding to the event loop
GROUP_REASON_CHARACTERS_MAX: Final = 255  # length of the reason that a member gives for a rebalance
GROUP_PENDING_MEMBERS_MAX: Final = 10_000  # member ids that a group has issued to members that have not joined yet
GROUP_COORDINATOR_WAIT_MS: Final = 1_000  # a request waits this long for a broker that has just become the coordinator
GROUP_TICK_MS: Final = 20  # minimum interval between two checks of a group's timeouts
GROUP_SESSION_MS: Final = range(6_000, 1_800_001)  # session timeouts that a member may request, as in Apache Kafka
OFFSET_METADATA_BYTES_MAX: Final = 4_096  # metadata of one committed offset, as in Apache Kafka
PARTITIONS_PER_COMMAND_MAX: Final = 400  # partitions created by one entry: about 4 ms to apply
PARTITIONS_PER_TOPIC_MAX: Final = 10_000  # deleting them is one entry: about 12 ms
SETTINGS_TRIES: Final = 5  # attempts to change a topic's configuration under concurrent changes
KAFKA_PARTITIONS_PER_PAGE_MAX: Final = 2_000  # per response, as Apache Kafka's max.request.partition.size.limit
QUOTAS_MAX: Final = 10_000  # quota entries on the log
QUOTA_NAME_CHARACTERS_MAX: Final = 250
QUOTA_BURST_S: Final = 10.0  # a client may burst by this many seconds of its quota, as in Apache Kafka
QUOTA_WAIT_MS_MAX: Final = 10_000  # longest single throttle, or requests would time out; the remaining debt is kept
QUOTA_CLIENTS_MAX: Final = 10_000  # clients whose usage a broker tracks
KAFKA_FRAME_BYTES_MAX: Final = 100 << 20  # one request of a Kafka client, as Apache Kafka's socket.request.max.bytes
KAFKA_FETCH_BYTES_MAX: Final = 55 << 20  # of records in one Fetch response, as Apache Kafka's fetch.max.bytes
KAFKA_FETCH_DISCARDED_BYTES_MAX: Final = 4 << 20  # one Fetch stops reading after discarding this much as too large
KAFKA_STRING_BYTES_MAX: Final = 32_767  # any string in a request, as in Apache Kafka
KAFKA_INPUT_BYTES: Final = 256 << 10  # read from a connection at a time
KAFKA_INITIAL_BUFFER_BYTES: Final = 16 << 10  # first buffer of a partial request; it grows as bytes arrive
KAFKA_HELD_BYTES_MAX: Final = 256 << 20  # requests and responses of all clients of a broker: two of the largest requests
KAFKA_GUARANTEED_BYTES: Final = 16 << 10  # memory that every client may use, however much the others use
KAFKA_MEMORY_WAIT_MS: Final = 10_000  # wait for memory before the client that holds most is disconnected
KAFKA_ITEMS_MAX: Final = 500_000  # array items per request: more than a cluster has partitions; about 100 MB when decoded
KAFKA_REQUESTS_PER_TURN_MAX: Final = 32  # requests of one connection before others are served: about 2 ms
KAFKA_UNANSWERED_MAX: Final = 1_000  # unanswered requests per connection; beyond it the broker stops reading
KAFKA_OUTPUT_BYTES_MAX: Final = 64 << 10  # unread responses per connection; beyond it no further request is handled
KAFKA_SIGN_IN_BYTES_MAX: Final = 8 << 10  # one request before its client has signed in; real ones have about 200 bytes
KAFKA_SIGN_IN_CATCH_UP_MS: Final = 1_000  # a sign-in waits this long for the latest users and grants, then uses the broker's
KAFKA_ACLS_PER_COMMAND_MAX: Final = 200  # with the longest names, these still fit into COMMAND_BYTES_MAX
KAFKA_ACL_FILTERS_MAX: Final = 1_000  # per DeleteAcls request; each filter reads all grants
STREAMS_BATCH_BYTES_MAX: Final = KAFKA_FRAME_BYTES_MAX  # one stored batch, also after a broker has recompressed it
REPLICA_FRAME_BYTES_MAX: Final = STREAMS_BATCH_BYTES_MAX + 1_024  # the largest batch, and the header of its frame
REPLICA_WINDOW_BYTES: Final = 8 << 20  # records sent to one other broker and not yet on its disk
REPLICA_PIECE_BYTES: Final = 1 << 20  # records of one partition per frame, unless a single batch is larger
REPLICA_CATCH_UP_PARTITIONS: Final = 2  # partitions read from disk for one broker at a time, with two pieces in flight each
REPLICA_CATCH_UP_RUN: Final = 64  # consecutive pieces of one partition before another partition is served
REPLICA_STALL_CHECKS_MAX: Final = 20  # checks without disk progress until a replica counts as hung: 10 s, less than clients wait
REPLICA_LAG_CHECKS_MAX: Final = 60  # checks for a follower to reach the leader's end offset: 30 s, as replica.lag.time.max.ms
REPLICA_QUIET_CHECKS: Final = 4  # without an append, before followers are sent the final high watermark and log start offset
REPLICA_CONNECT_MS: Final = 5_000  # to connect to another broker and receive its hello
REPLICA_RECONNECT_MS: Final = 50
LEADER_CHANGE_MS: Final = 1_000  # after a broker is lost, metadata requests wait this long for its successors
LEADER_POLL_MS: Final = 10
FIRST_BROKER_WAIT_MS: Final = 3_000  # how long a request for metadata waits while no broker is registered
REPLICA_READ_BUFFER_BYTES: Final = 64 << 10  # read buffer for another broker's frames, except for the rest of a long frame
PARTITION_REVIEW_MS: Final = 500  # how often a leader reviews the ISR
STREAMS_RECENT_BYTES: Final = 16 << 20  # the newest records of all partitions, cached for readers that are up to date
STREAMS_UNREPLICATED_FACTOR: Final = 8  # that cache may grow by this factor while other replicas still lack its records
STREAMS_INDEX_BYTES: Final = 64 << 10  # bytes of a segment between two index entries
STREAMS_READ_BYTES: Final = 1 << 20  # bytes of a segment read at a time
TRANSACTION_OFFSETS_MAX: Final = 5_000  # offsets committed by one transaction; one entry applies them all
TRANSACTIONS_UNREPLICATED_MAX: Final = 1_000  # ended transactions per partition that are tracked singly until replicated
MARKERS_PER_COMMAND_MAX: Final = 1_000  # markers that one entry records as written
TRANSACTION_MS_MAX: Final = 900_000  # as Apache Kafka's transaction.max.timeout.ms
TRANSACTION_END_WAIT_MS: Final = 5_000  # wait for a transaction's markers before the producer is asked to retry
TRANSACTIONS_PER_COMMAND_MAX: Final = 100  # transactions that one entry ends or expires, with their pending offsets
TRANSACTIONAL_ID_IDLE_MS: Final = 7 * 86_400_000  # an idle transactional id expires after this, as in Apache Kafka
STREAMS_JOURNAL_BYTES: Final = 16 << 20  # the shared journal that holds small writes until they are in the segments
STREAMS_JOURNALED_BYTES: Final = 64 << 10  # a partition with more to write at once writes directly to its segment
STREAMS_FLUSH_PARTITIONS: Final = 16  # partitions whose segments are written from the journal at a time
STREAMS_REMOVE_PARTITIONS: Final = 256  # partitions whose removal shares one checkpoint write and its directory syncs
STREAMS_WRITE_PARTITIONS: Final = 64  # partitions with large writes whose segments are open for writing at a time
STREAMS_FILES_MAX: Final = 512  # idle segment files that stay open
STREAMS_FILES_DIVISOR: Final = 4  # or 1/N of the process's file descriptors, if that is less
BULK_RESERVE_BYTES: Final = 1 << 30  # space kept free for the log, which is needed to delete or move topics and files
BULK_RESERVE_DIVISOR: Final = 6  # or 1/N of the volume, if that is less; still more than the log's own reserve
STREAMS_SPACE_CHECK_MS: Final = 1_000  # interval of the free space check; less than the reserve is written in that time
STREAMS_FULL_RETRY_MS: Final = 500  # retry interval of a write that found the disk full
UNSYNCED_BYTES_MAX: Final = 16 << 20  # per partition: acknowledged from memory and not yet on disk
UNSYNCED_BATCHES_MAX: Final = 1_000  # the same in batches; they are counted on demand
STREAMS_RETENTION_MS: Final = 30_000  # interval of the retention check
COMPACTIONS_REMEMBERED: Final = 16  # per delete.retention.ms, so a tombstone stays at most 1/16 longer
COMPACTED_KEYS_MAX: Final = 500_000  # keys per compaction pass (60 MB); a partition with more takes several passes
VALIDATION_CPU_SHARE: Final = 0.005  # share of a core that a broker spends on decoding batches for sampled validation
VALIDATION_BURST_S: Final = 0.01  # how much of that CPU time an idle broker accumulates
VALIDATION_CONNECTION_S: Final = 0.005  # of CPU time for the first batches of each connection, however busy the broker is
REJECTED_PRODUCERS_MAX: Final = 10_000  # pairs of producer and partition whose last rejected batch is remembered: about 3 MB
CHECKED_RECORDS_MAX: Final = 50_000  # per batch, if the topic requires a check of each record: about 50 ms
COMPACTED_RECORDS: Final = 200  # records compacted before yielding to the event loop: less than 1 ms
STREAMS_CHECKPOINT_MS: Final = 10_000  # after a crash, everything written since the last checkpoint is read again
ABORTED_INLINE_MAX: Final = 256  # aborted transactions of one partition in the checkpoint; more go to a file of their own
ABORTED_PER_WRITE: Final = 8_192  # aborted transactions per write, so that encoding blocks the event loop only briefly
STREAMS_RECOVERY_PARTITIONS: Final = 16  # recovered at a time; each holds STREAMS_READ_BYTES, or one larger batch
PRODUCER_IDLE_MS: Final = 86_400_000  # a partition forgets an idle producer after this, as in Apache Kafka
PRODUCER_CHANGES_MAX: Final = 1_000  # batches per partition that can be truncated without rereading the log

# --- benchmarks ----------------------------------------------------------------------------------------------------------
BENCH_START_DEADLINE_S: Final = 60.0  # a cluster that is not serving by then has failed; JVMs on a loaded host need 10 s
BENCH_STOP_DEADLINE_S: Final = 10.0  # after SIGTERM, before SIGKILL
BENCH_REPLY_DEADLINE_S: Final = 20.0  # a load without any reply for this long has failed; longer than any failover
BENCH_POLL_S: Final = 0.02  # polling of a starting node; short compared with what is measured, and cheap on 2 cores

# --- client --------------------------------------------------------------------------------------------------------------
# lock znodes abandoned while disconnected, to be deleted after reconnecting; about 200 bytes each
LOCKS_ABANDONED_MAX: Final = 10_000
VALUE_BYTES_MAX: Final = 1_000_000  # user data per znode; a server accepts requests of 1 MiB, including path and header
BARRIER_PARTIES_MAX: Final = 10_000  # their names are stored in one znode, at about 55 bytes each
QUEUE_CANDIDATES_MAX: Final = 100  # entries that a consumer notes per listing; a newer, higher-priority one waits behind them
QUEUE_SPREAD_MAX: Final = 32  # under contention a consumer picks among this many of them
PARALLEL_READS_MAX: Final = 256  # parallel reads for one listing; a ZooKeeper server throttles at 1,000 for all clients
FOLLOW_RETRY_S: Final = 5.0  # retry interval after the server denied a watched read; the ACL may be fixed later
CONNECT_TRIES_SHORT: Final = 8  # quick connection attempts before backing off: twice the nodes of most clusters
OUTAGE_LOG_S: Final = 3.0  # an outage is logged once it has lasted this long; a failover takes less
OUTAGE_LOG_FACTOR: Final = 5  # and again after 15 s, 75 s, …
CLOSE_S: Final = 3.0  # wait for the reply to closing a session; a slow disk takes a second
IDENTIFIER_BYTES_MAX: Final = 512 << 10  # a contender's identifier; servers close a connection that sends over 1 MiB at once
CONTAINER_TRIES_MAX: Final = 5  # attempts when a container znode is reaped before use; that is rare, so two suffice
FOREIGN_NODES_CHECKED_MAX: Final = 8  # sequential znodes of unknown libraries that are checked for being lock contenders
ACL_TABLE_MAX: Final = 4_096  # distinct access control lists shared between znodes; a cache, emptied when full
RESTORE_STEP_ITEMS: Final = 500  # items restored from a snapshot per step: about 1 ms
SNAPSHOT_SLICE_ITEMS: Final = 2_000  # items per snapshot chunk: about 2 ms, even if they are small
MIRROR_TRANSACTION_RECORDS: Final = 2_000  # records per transaction; a group may receive this many again after it moves
TOPIC_IN_FLIGHT_MAX: Final = 100_000  # unacknowledged records of one send_all: as many as librdkafka queues
TABLE_PAGE_ROWS: Final = 682  # the capacity of a dict with 1,024 slots; copying it during a walk takes 3 µs
SCRUB_SLICE_ITEMS: Final = 250  # items per step of a full digest: about 0.3 ms
SCRUB_PAUSE_MS: Final = 10  # pause between steps: a full digest takes 3 % of the loop, and 40 s per million items
# cluster time between two full digests, at least and per item of state; either way they take less than 1 % of the loop
SCRUB_EVERY_MS: Final = 1 << 14
SCRUB_ITEM_MS: Final = 1
SCRUB_IDLE_MS: Final = 60_000  # a log that is idle for this long has its state compared at its current slot
# how often a node resends its latest digests, for peers that were away and for lost frames
DIGEST_RESEND_MS: Final = 2_000
CONNECT_FRAME_BYTES_MAX: Final = 1_024  # the first frame of a connection: 44 or 45 bytes from every known client
# half of all connections, so that one address cannot take every one; lower if the total is lower
CONNECTIONS_PER_ADDRESS_MAX: Final = 10_000
CLIENT_PIPELINE_BYTES_MAX: Final = 4 << 20  # unanswered request bytes per connection; beyond it the server stops reading
# reads of one connection that wait for its own writes; limits the replies that are built at once to 64 MB
CLIENT_WAITING_READS_MAX: Final = 64
MULTI_READ_BYTES_MAX: Final = 4 << 20  # results of one multi read: the largest packet that Java clients accept
CENSUS_SLICE_NODES: Final = 5_000  # znodes counted per step for getAllChildrenNumber and mntr: about 1.5 ms
CENSUS_PAUSE_MS: Final = 4  # pause between steps: a million znodes take about a second, and a quarter of the loop
CENSUS_REST_US: Final = 30  # per counted znode, until monitoring triggers a recount: 100 times the cost of counting
CENSUS_WAITING_MAX: Final = 1_024  # counts of more than one step that may be queued on one node
CLIENT_OUTPUT_COUNT_BYTES: Final = 16 << 10  # from this size on, a client's unread replies count towards the total
CLIENT_OUTPUT_PAUSE_BYTES: Final = 1 << 20  # unread replies per client; beyond it the server stops reading from it
REQUESTS_PER_COMMAND_MAX: Final = 1_000  # ZooKeeper requests in one command: bounds one apply to about 5 ms (safety rule 16)
SESSION_BUCKET_MS: Final = 100  # session deadlines are rounded up to this, so that a tick has no cost per session
# samples of the log's progress kept for leases: 100 s of them, or more with longer steps if session timeouts are longer
SESSION_MARKS_MAX: Final = 1_024
SESSIONS_EXPIRED_PER_COMMAND_MAX: Final = 64  # bounds the work of one EXPIRE (safety rule 16)
SESSIONS_EXPIRED_PER_TICK_MAX: Final = 256  # expirations proposed per tick: 5,000 sessions per second
# interval of the leader's check for empty containers; one that is empty twice is deleted, within a minute as in ZooKeeper
CONTAINER_CHECK_MS: Final = 30_000
CONTAINERS_REAPED_PER_CHECK_MAX: Final = 10_000  # as in ZooKeeper: 10,000 per minute
CONTAINERS_REAPED_PER_TICK_MAX: Final = 64  # one command (safety rule 16); a mass deletion must not crowd out clients
EXPIRE_RETRY_MS: Final = 2_000  # an expiration that was not applied by then is proposed again
LOOP_STALL_MS: Final = 500  # a tick this late is a stall of this process, and does not count against any session
# clients are disconnected after this long without a leader. With the shortest session (4 s) and a ping every third of it, a
# client has 2.7 s left, minus up to 0.8 s to detect the leader's loss, and it needs some time to move
LEADERLESS_CLOSE_MS: Final = 1_500
# after this long without a leader, further clients are rejected at once: an election after a crash takes less, and a partitioned
# node would only delay them
LEADERLESS_REFUSE_MS: Final = 150
SESSIONS_PER_HEARTBEAT_MAX: Final = 8_192  # session ids per heartbeat message to the leader: 64 KB
BENCH_RELAY_BYTES_MAX: Final = 16 << 20  # buffered per direction of one connection; beyond it the relay stops reading

# --- console ---------------------------------------------------------------------------------------------------------------
CONSOLE_CONNECTIONS_MAX: Final = 64  # scrapers and a few browsers; beyond it the oldest connection is closed
CONSOLE_REQUEST_BYTES_MAX: Final = 16 << 10  # the request line and headers
CONSOLE_BODY_BYTES_MAX: Final = 1 << 20  # the arguments of a call of the admin API
CONSOLE_DEADLINE_MS: Final = 10_000  # from connecting to the end of the response

# --- command line ----------------------------------------------------------------------------------------------------------
UP_START_TIMEOUT_MS: Final = 60_000  # a local cluster starts without nodes that are not serving by then, if a quorum is
# without a quorum it waits this many times as long: a first start does 30 synced writes in a row, up to 3 s each on a slow disk
UP_START_TIMEOUT_FACTOR: Final = 3
UP_STOP_TIMEOUT_MS: Final = 10_000  # a node that does not stop by then is killed
STATUS_TIMEOUT_MS: Final = 3_000  # one node's response to `loggos status`
TESTING_START_TIMEOUT_MS: Final = 90_000  # a test cluster's response to any command; longer than it waits for its nodes
TESTING_HEAL_TIMEOUT_MS: Final = 60_000  # until its nodes agree again
TESTING_POLL_MS: Final = 5  # polling interval of those waits
STATUS_BYTES_MAX: Final = 1 << 20  # size limit of a status response; a cluster of 255 nodes takes 20 KB

# --- tour ------------------------------------------------------------------------------------------------------------------
# any wait in the tour; far above what a loaded host needs, so that only a real failure ends it
TOUR_WAIT_S: Final = 60.0
TOUR_POLL_S: Final = 0.03  # polling interval: short compared with a failover, and cheap on 2 cores
TOUR_STATUS_TIMEOUT_S: Final = 0.3  # one status request: a paused node does not respond, and the workers' pipes buffer longer
TOUR_STOP_DEADLINE_S: Final = 5.0  # after asking a process to end, before SIGKILL
TOUR_RETRY_S: Final = 0.02  # a worker's first delay after a broken connection; the delays grow to ten times this

# --- exploring in simulation -----------------------------------------------------------------------------------------------
# wall-clock time for a process with two seeds (10 s on an idle host); only an endless loop takes longer
SIM_PROCESS_TIMEOUT_S: Final = 900.0
SIM_SEEDS_MAX: Final = 100_000  # per invocation: days of work
SIM_SHRINK_RUNS_MAX: Final = 60  # runs spent on making one failing schedule smaller: two or three minutes
SIM_SHRUNK_FAILURES_MAX: Final = 4  # per invocation; other failures are printed with the command that shrinks them
SIM_VIOLATIONS_SHOWN_MAX: Final = 5  # per seed; the first ones are the most informative

# --- load balancing: pool, middleware ----------------------------------------------------------------------------------------
METER_WINDOW_S: Final = 10.0  # older latency samples do not reflect a server's present speed
METER_SAMPLES_MAX: Final = 16  # samples per concurrency level: enough for a median that is stable but still adapts
METER_LEVELS_MAX: Final = 256  # concurrency levels that are tracked; with the samples, 4,096 pairs of floats
LOAD_HEADER_BYTES_MAX: Final = 4 << 10  # a longer load report is ignored; ours has 60 bytes
POOL_ENDPOINTS_MAX: Final = 10_000  # in one pool: beyond it every client should see a subset
POOL_REFRESH_S: Final = 10.0  # default interval for refreshing a pool's members from its source
POOL_STOP_TIMEOUT_S: Final = 5.0  # wait for a closed pool's background thread; it is a daemon, so it blocks no exit
HEALTH_INTERVAL_S: Final = 5.0  # between active checks of one endpoint; at two failures, a dead idle one is noticed in 10 s
HEALTH_TIMEOUT_S: Final = 1.0  # for one check: far above a round trip between regions
PROBE_TIMEOUT_S: Final = 0.5  # an older probe response does not reflect the present load
PROBES_IN_FLIGHT_MAX: Final = 64  # per pool; further probes are skipped, so that they do not pile up at a hung endpoint
PROBE_CONNECTIONS_KEPT_MAX: Final = 4  # idle probe connections per endpoint
PROBE_BODY_BYTES_MAX: Final = 64 << 10  # response to a health check or probe; a health page is smaller
PROBE_READ_BYTES: Final = 16 << 10  # one read of such a response
HEALTH_IN_FLIGHT_MAX: Final = 64  # concurrent health checks per pool
POOL_FIRST_MEMBERS_TIMEOUT_S: Final = 5.0  # a request waits this long for the first response of a pool's source
POOL_FIRST_RETRY_S: Final = 0.5  # a source that has returned no members yet is queried again after this long
CALL_TRIES: Final = 3  # attempts per call: the first and two retries, at three different endpoints
CALL_TRIES_MAX: Final = 10  # more attempts would only add load
CALL_BACKOFF_S: Final = 0.025  # the first backoff is random up to this, then doubles; short, as a retry goes elsewhere
CALL_BACKOFF_S_MAX: Final = 0.25  # upper bound of the backoff
ERROR_CAUSES_MAX: Final = 8  # depth to which an exception's causes are examined; clients wrap two or three times

# --- planning: measurements and forecasts ------------------------------------------------------------------------------------
OBSERVE_LINE_BYTES_MAX: Final = 1 << 20  # one line of a measurement file; a longer line is not a measurement
OBSERVE_POINTS_MAX: Final = 16_000_000  # values of one source, all series together: a year of minutes of 30 series; 24 bytes each
OBSERVE_SERIES_MAX: Final = 10_000  # series of one source: about 1 KB each
SETTINGS_BYTES_MAX: Final = 16 << 20  # a hand-written file, such as an intent or a list of needs
TRACE_LINE_BYTES_MAX: Final = 1 << 16  # one line of a fleet's trace
TABLE_COLUMNS_MAX: Final = 1_000  # columns of one table
OBSERVE_DOCUMENT_BYTES_MAX: Final = 64 << 20  # a JSON document or an HTTP answer: held whole, and decoded about 6 times larger
OBSERVE_GRID_POINTS_MAX: Final = 2_000_000  # of a regular grid: a year of 16-second steps
FINDINGS_PER_KIND_MAX: Final = 5  # findings listed singly; the rest are counted
PROMETHEUS_POINTS_MAX: Final = 11_000  # steps the server allows in one range query
PROMETHEUS_PIECES_MAX: Final = 1_000  # range queries that one request is cut into: 11 million points
PROMETHEUS_TIMEOUT_S: Final = 30.0  # for one answer
FORECAST_POINTS_MAX: Final = 100_000  # of a history: 11 years of hours; measured below a minute
FORECAST_FINE_POINTS_MAX: Final = 20_160  # of steps below an hour: two weeks of minutes, ten of five minutes
FORECAST_PERIOD_MAX: Final = 2_016  # steps in a season: a week of five-minute steps
FORECAST_SIMULATED_MAX: Final = 20_000_000  # paths × steps held at once: 160 MB
FORECAST_ORIGINS_MAX: Final = 8  # backtest origins: every model is fitted this many times

# --- capacity planning: mathematics ----------------------------------------------------------------------------------------
PLANNER_SERVERS_MAX: Final = 1_000_000  # of one station: Erlang's recursion over them takes about 0.1 s
PLANNER_QUEUE_CAPACITY_MAX: Final = 1_000_000  # requests inside M/M/c/K: a few vectors of 8 MB
# steps of an exact mean value analysis, population vectors times stations: about 10 s
PLANNER_MVA_STEPS_MAX: Final = 2_000_000
# population vectors of an exact convolution, which takes the square of it: about 10 s
PLANNER_CONVOLUTION_STATES_MAX: Final = 10_000
PLANNER_SWEEPS_MAX: Final = 100_000  # of an approximate analysis; it usually needs tens
PLANNER_MEMBERS_MAX: Final = 10_000  # nodes in one exact availability: its dynamic programme takes the square of it
PLANNER_SEARCH_STEPS_MAX: Final = 300  # per parameter search; one that converges takes about 20
PLANNER_FOLDS_MAX: Final = 10  # cross-validation folds, each of which costs one more fit

# --- resource management -----------------------------------------------------------------------------------------------------
FLEET_DEVICES_PER_NODE_MAX: Final = 64  # GPUs: more than the largest machines sold; bounds the work per node
FLEET_TASKS_PER_JOB_MAX: Final = 100_000  # ten times the size of the fleet that one scheduler is designed for
FLEET_CHANGES_KEPT: Final = 65_536  # node changes that candidate lists can replay; a list further behind is rebuilt
FLEET_MIX_CLASSES_MAX: Final = 256  # task classes in the workload that fragmentation is measured against, the most frequent ones
FLEET_MEMO_MAX: Final = 200_000  # node states whose fragmentation is remembered: about 100 MB
FLEET_VICTIM_SETS_MAX: Final = 2_000  # sets of victims tried per node before the search falls back to a greedy one: about 5 ms
FLEET_VICTIM_NODES_MAX: Final = 64  # nodes searched for tasks to evict, starting with those that may need the fewest
FLEET_EVICTIONS_PER_ROUND_MAX: Final = 1_000  # further evictions continue in the next round
FLEET_MOVES_PER_ROUND_MAX: Final = 100  # default number of moves per rebalancing round
FLEET_REASONS_MAX: Final = 8  # per explanation; the first ones are the most informative

# --- balance: policies, filters, guards -----------------------------------------------------------------------------------
BALANCE_VIEWS_MAX: Final = 32  # views a policy keeps a table for: the zones of a site, and a few before the last change
CHOICES_MAX: Final = 64  # endpoints compared by power of d choices: beyond that a full scan is cheaper and better
SAMPLE_TRIES_MAX: Final = 8  # draws per wanted endpoint with unequal weights, before settling for fewer endpoints
PROBES_PER_PICK_MAX: Final = 16  # probes that one request may cause
PROBE_POOL_MAX: Final = 1_024  # responses kept per balancer; the paper's pools have 16, and each pick scans all
PROBE_REPORTS_KEPT: Final = 128  # recent reports from which Prequal's hot threshold is taken as a quantile
RING_POINTS_MAX: Final = 1_000_000  # points of one hash ring: about 100 MB, 1.3 s to build
MAGLEV_SLOTS_MAX: Final = 5_000_011  # slots of a Maglev table, as in Envoy: 40 MB, 13 s to fill
LATENCIES_KEPT: Final = 1_024  # last latencies that hedging and deadlines take quantiles of: 1 in 100 is 10 samples
HTTP_PLANS_KEPT: Final = 256  # cached plans, one per kind of HTTP request (pool, method, body)
CONCURRENCY_MAX: Final = 1_000_000  # the highest configurable ceiling of an adaptive concurrency limit

# --- discrete-event simulation -----------------------------------------------------------------------------------------------
DES_EVENTS_MAX: Final = 1_000_000_000  # per run: half an hour; a model that has not ended by then generates events endlessly
DES_IDLE_TIMERS_MIN: Final = 1_024  # cancelled timers are purged when they are half of the queue and at least this many
FARM_SERVERS_MAX: Final = 100_000  # per simulated farm: what a million events per second can still drive
FARM_BALANCERS_MAX: Final = 10_000

# --- capacity planning: plans ------------------------------------------------------------------------------------------------
PLAN_REPLICAS_PLACED_MAX: Final = 1_000_000  # partition replicas that a plan places one by one: about 10 s; more are counted
PLAN_REPLICAS_EACH_MAX: Final = 15  # replicas of one partition that are tried: more than any system keeps
PLAN_STRICTER_TRIES: Final = 8  # times that the outage budget of voters and replicas is halved until the total fits
