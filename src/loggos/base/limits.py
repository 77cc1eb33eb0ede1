"""Every bound on a queue, buffer, loop or retry, with its unit and its reason. No other module holds such a number.

Names end in their unit. Tests may build objects with smaller bounds through constructor arguments.
"""

from __future__ import annotations

from typing import Final

# --- consensus -----------------------------------------------------------------------------------------------------------
HEARTBEAT_MS: Final = 50  # how often a leader proves itself; also the touch relay's period
ELECTION_TIMEOUT_MS: Final = 500  # silence before a follower suspects a leader whose connection still stands (paused, cut off)
ELECTION_JITTER_MS: Final = 250  # added at random, so that two candidates seldom start together
# a follower that is told so is cut off only if it is told so again after this long: after a pause its answers are on their way
UNREACHABLE_GRACE_MS: Final = 150
PRE_VOTE_RETRY_MS: Final = 50  # how soon a candidate without an answer asks again
RETRANSMIT_MS: Final = 100  # unacknowledged Accepts are sent again after this long
RETRANSMIT_BACKOFF_MS_MAX: Final = 2_000  # or later: on ways seen to be slow, and doubling while the follower gets no further
RETRANSMIT_BYTES_MAX: Final = 512 << 10  # entries sent again at a time, unless a single one is larger: as LEARN_BYTES_MAX
IN_FLIGHT_SLOTS_MAX: Final = 8  # slots proposed and not yet chosen
# of the time between two ticks of a node, so much counts as waiting for others: more is its own standstill, and answers lie
# unread. Far above a tick (10 ms), so that a busy node still notices the silence of others
PAUSE_COUNTED_MS_MAX: Final = 100
TURN_MS_MAX: Final = 20  # of one turn of a node, looked at after each Ready: the rest of a long log is for the next turn
# while a slot is in flight the next waits for it and so gathers more, unless it has this much already, or the last one left this
# long ago when the loop next turns (a tick later at most): disks and links near by are served best by few large slots, far
# ones by many at once
EARLY_SLOT_BYTES: Final = 16 << 10
EARLY_SLOT_MS: Final = 2
# when a slot is chosen, its clients come back: the next one waits for them until this share of all that were in that slot or
# behind it is there again, but not for longer than this
GROUP_COMMIT_WAIT_SHARE: Final = 0.75
GROUP_COMMIT_WAIT_MS: Final = 1
GROUP_COMMIT_SKIPS_MAX: Final = 63  # slots that wait for nobody after a wait that was in vain: 1, 3, 7, … of them
WINDOW_SLOTS: Final = 64  # alpha: a proposer works only on slots up to its chosen prefix plus this (rule 4)
BATCH_BYTES_MAX: Final = 1 << 20  # payload of one slot, unless a single command is larger; bounds one disk write
COMMAND_BYTES_MAX: Final = (1 << 20) + 4096  # one client frame with its run header
MESSAGE_ENTRIES_BYTES_MAX: Final = 4 << 20  # entries in one peer message
# entries in one answer to a node that catches up, unless a single one is larger: what a heartbeat may have to wait behind, 85 ms
# at 6 MB/s; one such answer a round trip is still 5 MB/s at 100 ms
LEARN_BYTES_MAX: Final = 512 << 10
FETCH_BACKOFF_MS_MAX: Final = 2_000  # an unanswered Fetch is repeated after RETRANSMIT_MS, doubling up to this
FETCH_TIMEOUT_MS_MAX: Final = 10_000  # and later on ways that have been seen to be slow, but not later than this
LOG_TAIL_BYTES: Final = 8 << 20  # applied entries kept in memory for followers that lag a little
LOG_TAIL_PINNED_BYTES_MAX: Final = 256 << 20  # the same while a snapshot travels; beyond it the transfer starts again
# a lost connection starts elections in voter order, this far apart: duels are rare and fail-over stays quick
ELECTION_STAGGER_MS: Final = 20
CANDIDATE_GRACE_MS: Final = 100  # a voter that has just promised grants nobody else a pre-vote for this long
CANDIDATE_DISK_MS_MAX: Final = 10_000  # and for up to this long more where disks are slow: twice what its own took lately
SNAPSHOT_WAIT_MS: Final = 2_000  # a node that was offered a snapshot asks for entries again after this long
READ_ROUNDS_MAX: Final = 8  # read barrier rounds on their way at once; later barriers share the next one
READ_WAITING_MAX: Final = 4_096  # barriers of one node that wait for a round, and asks a leader holds; beyond it they are refused

# --- storage -------------------------------------------------------------------------------------------------------------
SEGMENT_BYTES: Final = 16 << 20  # one journal file, preallocated with zeros
REPLAY_BATCH_BYTES: Final = 1 << 20  # chosen entries that a start lets go, or applies, at a time
FIRST_SEGMENT_BYTES: Final = 1 << 20  # the very first one: a new node serves before 16 MB of zeros are on its disk
# a snapshot is made after the journal grew by this much (or by the last snapshot's size)
SNAPSHOT_JOURNAL_BYTES: Final = 64 << 20
SNAPSHOT_JITTER_STEPS: Final = 1_000  # moments between half of that and all of it, of which each node draws its own
SNAPSHOT_LOW_DIVISOR: Final = 8  # on a disk that is nearly full snapshots are made after this part of SNAPSHOT_JOURNAL_BYTES
SNAPSHOT_SLICE_BYTES: Final = 256 << 10  # one slice: about 2 ms of encoding
SNAPSHOTS_KEPT: Final = 2
SNAPSHOT_CHUNKS_AHEAD: Final = 16  # chunks sent and not yet stored by the receiver: about 4 MB
# a receiver that stores nothing, or a sender that sends nothing, for this long is given up; the receiver asks again
SNAPSHOT_TRANSFER_STALL_MS: Final = 10_000
SNAPSHOT_YIELD_MS: Final = 2_000  # a transfer without a chunk for this long gives way to one from the leader
SNAPSHOT_TRIES_MAX: Final = 2  # snapshots made for one transfer until the log in memory joins on to one
LOG_PIN_IDLE_MS: Final = 10_000  # a node that got a snapshot and fetches nothing for this long has no log kept for it any more
SNAPSHOT_FRAME_BYTES_MAX: Final = 16 << 20  # one chunk of a snapshot: checked before it is allocated
SNAPSHOT_SYNC_BYTES: Final = 8 << 20  # a snapshot in the making is synced after this much, so that the last sync is short
BULK_PAGES_BYTES: Final = 32 << 20  # that a data process keeps for packets between sockets and its disk
DIRECT_BULK_BYTES: Final = 4 << 20  # bulk data that hardly anybody reads goes past the page cache in pieces of up to this
DIRECT_WRITE_BYTES_MAX: Final = 1 << 18  # a journal batch of up to this goes past the page cache, by way of a buffer of this size
JOURNAL_SECTOR_BYTES: Final = 512  # batches start on a sector, so that a torn write touches no sector of an earlier batch
# zeros written at a time when a segment is preallocated: the disk is shared with the hot path
JOURNAL_FILL_BYTES: Final = 1 << 20
# a leader whose disk lacks for this long what the others' have gives up leadership (rule 10); it is given twice the time that
# theirs take besides, and what a slow disk (an SD card, a busy HDD) needs for the bytes that wait for it
DISK_ANSWER_TIMEOUT_MS: Final = 400
DISK_BYTES_PER_MS_MIN: Final = 8 << 10
# entries that wait for the disk, in Readys merged into one journal batch: further Readys form the next one
PERSIST_BATCH_BYTES_MAX: Final = 8 << 20
# entries that wait for a disk that is slow, full or hangs; beyond it this node takes no more until half of them are written
PERSIST_PENDING_BYTES_MAX: Final = 32 << 20
DISK_FULL_RETRY_MS: Final = 500  # how often a write that found the disk full is tried again
DISK_HANG_STOP_MS: Final = 30_000  # and after this long the node stops
DISK_RESERVE_BYTES: Final = 64 << 20  # free space below which a leader takes no writes: what is left is for snapshots
# on a small volume: a journal segment, the journal between two snapshots, the reserve and the log of events are at most this part
# of it. Three segments, two such stretches of journal and three snapshots must fit, for three nodes if need be
SEGMENT_VOLUME_SHARE: Final = 32
SNAPSHOT_JOURNAL_VOLUME_SHARE: Final = 16
RESERVE_VOLUME_SHARE: Final = 8
LOG_FILE_VOLUME_SHARE: Final = 64
NEW_NODE_BYTES_MIN: Final = 8 << 20  # free space without which no new node begins: two segments of journal and a first snapshot
VOLUME_BYTES_MIN: Final = 16 << 20  # below it no node starts: a request of 1 MiB takes as much in two snapshots and the journal
DISK_SPACE_CHECK_MS: Final = 1_000  # how often free space is looked at, beside the hot path
DISK_LOW_RESIGN_MS: Final = 10_000  # a leader without room gives up leadership this often, for another node may have some
JOURNAL_HOLD_BYTES_MAX: Final = 4 << 10  # a batch up to this waits for the end of the turn; larger ones come with long turns
DISK_CLOSE_TIMEOUT_MS: Final = 5_000  # at closing, writes that the disk has not confirmed by then are abandoned
CACHE_DROPPED_BYTES: Final = 128 << 10  # of a file that nobody reads leave the page cache at a time, while a processor has them
PARALLEL_SYNCS_MAX: Final = 8  # files that are synced at the same time: more gain nothing on the disks that were measured

# --- node ----------------------------------------------------------------------------------------------------------------
PEER_FRAME_BYTES_MAX: Final = 16 << 20
PEER_QUEUE_BYTES_MAX: Final = 32 << 20  # unsent bytes to one peer; beyond it messages are dropped (consensus sends again)
PEER_RECONNECT_MS: Final = 50
PEER_REFUSAL_LOG_MS: Final = 60_000  # a peer that is refused for the same reason again is not told of again until then
PEER_REFUSALS_KNOWN_MAX: Final = 100  # reasons remembered; beyond them none is told of
# an attempt to dial a peer is given up after this long: the system alone would repeat its first packet after 1, 2, 4, 8, … s, and
# a peer that came back would wait for the next one; far above a round trip between regions
PEER_DIAL_MS: Final = 1_000
PEER_HELLO_RETRY_MS: Final = 1_000  # how often a peer that has not said its hello, or counted as lost since, is asked for it
PEER_SUSPECT_MS: Final = 1_000  # a connection older than this is dialled anew once the peer turns out to have been away
PEER_HANDSHAKES_MAX: Final = 64  # connections to the peer port without a hello so far; beyond it the oldest of them is closed
PEER_HELLO_DEADLINE_MS: Final = 5_000  # and one that has said none by then: a peer says it at once
PEER_HELLO_BYTES_MAX: Final = 64 << 10  # that such a connection may send: a hello has some hundred bytes
# bytes that a peer's machine does not confirm for this long end the connection: by itself TCP would wait up to 120 s between
# two attempts, and a peer that came back would hear nothing meanwhile
PEER_USER_TIMEOUT_MS: Final = 5_000
PROPOSALS_BYTES_MAX: Final = 16 << 20  # commands waiting for a leader or a slot on one node; beyond it doors stop reading
LOG_EVENTS_BURST: Final = 20  # lines of one kind that services may write to the log of events at once
LOG_EVENTS_PER_S: Final = 1.0  # and for how long: so whoever causes them cannot fill the disk, or hide others in them
LOG_FILE_BYTES_MAX: Final = 16 << 20  # of the log file in the data directory; one older file is kept
IDLE_TICK_MS: Final = 200  # the timer of coordination without sessions; well below LOOP_STALL_MS
TICK_MS: Final = 10  # the replica's timer while it has work; an idle one ticks every HEARTBEAT_MS
# how far a recovered cell's index lies above all that was found of the old one: what the lost nodes may have given out meanwhile.
# 50,000 operations a second take 11 years for it; ids of sessions have room for 2,000 such steps
RECOVERY_INDEX_GAP: Final = 1 << 44
FIRST_START_LOG_MS: Final = 2_000  # how often a node that waits for the other founding voters says so
NO_LEADER_LOG_MS: Final = 5_000  # how often a running node looks whether it should say why nobody leads
# a sync without an answer by then fails. It waits for what is on its way to the leader's disk, then to the others', behind what
# is written there: four synced writes, of 3 s on a slow disk. Whoever is cut off sends its clients away long before
BARRIER_TIMEOUT_MS: Final = 15_000

LEVEL_REQUEST_MS: Final = 1_000  # how often a follower asks for a batch that brings the feature level it waits for
REGISTRATION_LEASE_MS: Final = 6_000  # a part of the cell that was not heard for this long counts as gone
HEARTBEATS_PER_LEASE: Final = 20  # so many may be lost before it stops by itself, less a third
REGISTRATION_ADDRESSES_MAX: Final = 32  # end points of one part, one for each protocol
REGISTRATION_RETRY_MS: Final = 2_000  # what was proposed about a part and not seen applied by then is proposed again
FENCES_PER_TICK_MAX: Final = 64  # each is a command (rule 16)
CONTROLLER_COMMANDS_MAX: Final = 256  # of one service, before it sees what they did
CONTROLLER_RETRY_MS: Final = 200  # after what it proposed was lost, or not taken

# until a process of this node that has ended is started again: doubled each time, and short again once one has run for long
PROCESS_RESTART_MS_MIN: Final = 100
PROCESS_RESTART_MS_MAX: Final = 30_000
PROCESS_STEADY_MS: Final = 60_000
PROCESS_CRASH_LOOP_EXITS: Final = 3  # this many exits without a steady run between them are a crash loop
PROCESS_STOP_MS: Final = 3_000  # that it has to put its things in order when the node stops
PROCESS_HANG_MS: Final = 10_000  # one that counts as gone, runs, and does not register anew within this time is ended
PROCESS_CHECK_MS: Final = 1_000  # how often that is looked at
DEREGISTER_WAIT_MS: Final = 1_000  # that a node which stops waits for the cell to know that its processes have ended
METRICS_REPORT_MS: Final = 1_000  # how often a data process tells its node what it measures
METRICS_AGE_MS_MAX: Final = 5_000  # what it has not told anew by then is not shown: it hangs, or has ended
CHILD_OUTPUT_BYTES_KEPT: Final = 4 << 10  # the end of what a child process says: its last line tells why it ended
CHILD_LOCK_WAIT_MS: Final = 10_000  # for an earlier life on the same directory, after it was killed

# descriptors of a process that are not for its doors: journal, snapshots, logs, listeners and the loop take about 30, connections
# that are accepted in one turn and not yet refused up to 96 where the loop is asyncio's own
DESCRIPTORS_RESERVED: Final = 128
DESCRIPTORS_PER_PEER: Final = 4  # one connection each way, and each once more while it is replaced
MINOR_LISTENER_SHARE: Final = 16  # the console and newcomers at the peer port get at most one in so many descriptors each

REMOTE_CREDIT_BYTES: Final = 4 << 20  # commands that one following process has proposed and not seen applied
REMOTE_QUEUE_BYTES_MAX: Final = 32 << 20  # unsent bytes to one following process; beyond it it is cut off and syncs again
REMOTE_BACKLOG_BYTES_MAX: Final = 256 << 20  # log that a following process keeps while the state it builds on is still arriving
REMOTE_CONNECTIONS_MAX: Final = 64  # following processes of one node, with room for those that reconnect
REMOTE_OPEN_DEADLINE_MS: Final = 10_000  # a local connection that has not said what it wants by then is closed
REMOTE_STALL_MS: Final = 10_000  # a following process that takes nothing of its snapshot for this long is cut off
REMOTE_STATE_TURN_MS: Final = 2  # of a turn of the loop, for state that leaves for a following process, or is restored there
REMOTE_PROGRESS_MS: Final = 250  # how often a following process gets the index while no command concerns it
REMOTE_RECONNECT_MS: Final = 50
REMOTE_BARRIERS_MAX: Final = 8  # barrier rounds of one following process on their way at once; later barriers share the next one
REMOTE_BATCH_BYTES: Final = 4 << 20  # a batch longer than this reaches a following process in several frames

# --- coordination and its front door -------------------------------------------------------------------------------------
JUTE_FRAME_BYTES_MAX: Final = 0xFFFFF  # jute.maxbuffer: 1,048,575
SESSION_TICK_MS: Final = 2_000  # ZooKeeper's tickTime: session timeouts are clamped to [2, 20] ticks
SESSION_TICK_MS_MIN: Final = 50  # a shorter tick would end sessions between two touches (HEARTBEAT_MS)
SESSION_TICK_MS_MAX: Final = (2**31 - 1) // 20  # a session timeout of 20 ticks travels in a signed 32-bit field
CONNECTIONS_MAX: Final = 20_000  # of clients; fewer where the process may not have so many descriptors (app/connection_limits.py)
CONNECTIONS_MIN: Final = 16  # a process that has no room for so many clients is no node
IDLE_CONNECTION_SCAN_MAX: Final = 1_024  # connections without a session, oldest first, of which a silent one is to make room
CONNECT_DEADLINE_MS: Final = 10_000  # a connection that has not sent its connect request by then is closed
# unread replies of one client; beyond it the connection is closed: room for the longest listing, and 16 MiB behind it
CLIENT_OUTPUT_BYTES_MAX: Final = 48 << 20
CLIENT_PIPELINE_MAX: Final = 10_000  # unanswered requests of one connection; beyond it the door stops reading
# input that is no whole request, waiting requests and unread output of all clients of a node together; beyond it those who hold
# most are disconnected: room for two that read nothing at all, four of the longest listings, or 128 of the longest requests
CLIENTS_HELD_BYTES_MAX: Final = 128 << 20
CLIENTS_HELD_PAUSE_BYTES: Final = 64 << 20  # the same; beyond it nothing more is read from those who hold most
CLIENTS_HELD_CHECK_MS: Final = 1_000  # how often they are looked for: 20,000 are sorted in about 10 ms
# from a request's first byte to its last, unless the longest session timeout is longer: 1 MiB at 280 kbit/s. In ZooKeeper only
# whole requests keep a session alive
FRAME_DEADLINE_MS: Final = 30_000
# a client that has seen more than this node waits so long for it, then finds another; or twice as long as the last one that was
# waited for took, up to the maximum: where all nodes are slow, it would find none
CATCH_UP_WAIT_MS: Final = 200
CATCH_UP_WAIT_MS_MAX: Final = 2_000
CLIENT_EARLY_BYTES_MAX: Final = 64 << 10  # a client may send this before its connect request is answered; more is not read
PATH_BYTES_MAX: Final = 4_096
MULTI_OPERATIONS_MAX_BEFORE_LEVEL_4: Final = 10_000  # later the request's bytes alone bound them, as in ZooKeeper
MULTI_READS_MAX: Final = 10_000
# the listing of one node's children: 500,000 with names of 60 bytes, more than anybody is known to keep below one parent
CHILDREN_BYTES_MAX: Final = 32 << 20
CHILDREN_BYTES_MAX_BEFORE_LEVEL_4: Final = JUTE_FRAME_BYTES_MAX
LISTING_LOOSE_NAMES_MAX: Final = 2_000  # encoded anew for each listing, in 0.7 ms; of further children the names are kept encoded
# of names kept encoded together: to take one out costs 1 µs, and a listing of 32 MiB is put together from 4,000 pages
LISTING_PAGE_BYTES: Final = 8 << 10
LOCK_QUEUE_MAX: Final = 10_000  # who queue for a lock that another service is bound to: all are looked at (rule 16)
EPHEMERALS_PER_SESSION_MAX: Final = 50_000  # bounds the apply of one session's end (rule 16)
AUTH_IDS_PER_CONNECTION_MAX: Final = 64
WATCHES_PER_CONNECTION_MAX: Final = 200_000

# --- streams -----------------------------------------------------------------------------------------------------------------
TOPIC_NAME_CHARACTERS_MAX: Final = 249  # as Apache Kafka has it: with a partition's number it is still a file's name
LEADERS_REVIEW_MS: Final = 60_000  # how often partitions go back to their preferred leaders
ELECTIONS_PER_COMMAND_MAX: Final = 200  # partitions that get a leader by one entry: about 2 ms to apply
OFFSET_COMMIT_BYTES_MAX: Final = 100 << 10  # offsets committed by one entry: about 1,000
GROUP_OFFSETS_PER_COMMAND_MAX: Final = 1_000  # forgotten by one entry
GROUP_REVIEW_MS: Final = 600_000  # how often a coordinator looks for offsets that nobody needs any more
GROUP_REBALANCES_KEPT: Final = 8  # of each group, with their reasons
GROUP_BYTES_MAX: Final = 900 << 10  # what the members of one group tell each other: it has to fit into one command
GROUP_LATE_MS: Final = 2_000  # a coordinator that looks at its clock so much too late was held up, and blames no member for it
CONSUMER_SESSION_MS: Final = 45_000  # of members whose coordinator shares out, as Apache Kafka has it
PATTERN_CHARACTERS_MAX: Final = 16 << 10  # of what a member says about the topics that it wants
PATTERN_MEMORY_BYTES: Final = 128 << 10  # of one, compiled: then the worst takes about 1 ms for a name, and most take 10 µs
PATTERN_NAMES: Final = 20  # matched before others run again
GROUP_REASON_CHARACTERS_MAX: Final = 255  # of what a member says about a rebalance
GROUP_PENDING_MEMBERS_MAX: Final = 10_000  # ids that a group has given out to those who have not joined yet
GROUP_COORDINATOR_WAIT_MS: Final = 1_000  # how long a request waits for a broker that has just become its group's coordinator
GROUP_TICK_MS: Final = 20  # no clock of a group is looked at sooner again
GROUP_SESSION_MS: Final = range(6_000, 1_800_001)  # what a member may ask for, as Apache Kafka has it
OFFSET_METADATA_BYTES_MAX: Final = 4_096  # what a consumer may note beside an offset, as Apache Kafka has it
PARTITIONS_PER_COMMAND_MAX: Final = 400  # that are made by one entry: about 4 ms to apply
PARTITIONS_PER_TOPIC_MAX: Final = 10_000  # dropping them is one entry: about 12 ms
SETTINGS_TRIES: Final = 5  # to change a topic's settings while others change them, too
KAFKA_PARTITIONS_PER_PAGE_MAX: Final = 2_000  # that one answer describes, as Apache Kafka's max.request.partition.size.limit
QUOTAS_MAX: Final = 10_000  # rows on the log
QUOTA_NAME_CHARACTERS_MAX: Final = 250
QUOTA_BURST_S: Final = 10.0  # a client may have at once what its quota allows in this time, as with Apache Kafka
QUOTA_WAIT_MS_MAX: Final = 10_000  # that a client is held at a time: longer, and its requests time out; what it owes stays
QUOTA_CLIENTS_MAX: Final = 10_000  # whose consumption a broker remembers
KAFKA_FRAME_BYTES_MAX: Final = 100 << 20  # one request of a Kafka client, as Apache Kafka's socket.request.max.bytes
KAFKA_FETCH_BYTES_MAX: Final = 55 << 20  # of records in one Fetch response, as Apache Kafka's fetch.max.bytes
KAFKA_FETCH_DISCARDED_BYTES_MAX: Final = 4 << 20  # of batches that one Fetch reads and finds too large; then it reads no more
KAFKA_STRING_BYTES_MAX: Final = 32_767  # a name or any other text in a request, as Apache Kafka has it
KAFKA_INPUT_BYTES: Final = 256 << 10  # read from a connection at a time
KAFKA_INITIAL_BUFFER_BYTES: Final = 16 << 10  # the first buffer of a request that has not come whole; it grows with what comes
KAFKA_HELD_BYTES_MAX: Final = 256 << 20  # requests and answers of all clients of a broker: two of the largest requests
KAFKA_GUARANTEED_BYTES: Final = 16 << 10  # that every client may hold, however much others do
KAFKA_MEMORY_WAIT_MS: Final = 10_000  # for others to give memory back, before the one that holds most is disconnected
KAFKA_ITEMS_MAX: Final = 500_000  # in all arrays of one request: more than a cell has partitions; about 100 MB once they are read
KAFKA_REQUESTS_PER_TURN_MAX: Final = 32  # requests of one connection before others have their turn: about 2 ms
KAFKA_UNANSWERED_MAX: Final = 1_000  # requests of one connection; beyond it nothing more is read from it
KAFKA_OUTPUT_BYTES_MAX: Final = 64 << 10  # unread answers of one connection; beyond it no more of its requests is taken
STREAMS_BATCH_BYTES_MAX: Final = KAFKA_FRAME_BYTES_MAX  # one stored batch, also after a broker has recompressed it
REPLICA_FRAME_BYTES_MAX: Final = STREAMS_BATCH_BYTES_MAX + 1_024  # the largest batch, and the header of its frame
REPLICA_WINDOW_BYTES: Final = 8 << 20  # of records on their way to one other broker, and not on its disk yet
REPLICA_PIECE_BYTES: Final = 1 << 20  # of one partition in one frame, unless a single batch is larger
REPLICA_CATCH_UP_PARTITIONS: Final = 2  # read from files for one other broker at a time; each has two pieces in flight
REPLICA_CATCH_UP_RUN: Final = 64  # pieces of one partition in a row, before another partition has its turn
REPLICA_STALL_CHECKS_MAX: Final = 20  # in a row with nothing on a replica's disk: it hangs; 10 s, less than clients wait
REPLICA_LAG_CHECKS_MAX: Final = 60  # for a follower to reach where the leader's log ended: 30 s, Kafka's replica.lag.time.max.ms
REPLICA_QUIET_CHECKS: Final = 4  # without an append, before followers are sent the final high watermark and log start offset
REPLICA_CONNECT_MS: Final = 5_000  # to connect to another broker and receive its hello
REPLICA_RECONNECT_MS: Final = 50
LEADER_CHANGE_MS: Final = 1_000  # after a broker is lost: so long whoever asks who leads waits for its successor
LEADER_POLL_MS: Final = 10
FIRST_BROKER_WAIT_MS: Final = 3_000  # how long a request for metadata waits while no broker is registered
REPLICA_READ_BUFFER_BYTES: Final = 64 << 10  # to read from another broker what is not the rest of a long frame
PARTITION_REVIEW_MS: Final = 500  # how often a leader looks again at who should be in sync
STREAMS_RECENT_BYTES: Final = 16 << 20  # the newest records of all partitions, kept in memory for readers that are up to date
STREAMS_UNREPLICATED_FACTOR: Final = 8  # as much, where other replicas still lack some of them
STREAMS_INDEX_BYTES: Final = 64 << 10  # of a partition's file between two entries of its index
STREAMS_READ_BYTES: Final = 1 << 20  # of a partition's file, read at a time
TRANSACTION_OFFSETS_MAX: Final = 5_000  # that one transaction gives to groups: they get them by one entry
TRANSACTIONS_UNREPLICATED_MAX: Final = 1_000  # of one partition that have ended, and are followed one by one until that is safe
MARKERS_PER_COMMAND_MAX: Final = 1_000  # that one entry says are written
TRANSACTION_MS_MAX: Final = 900_000  # as Apache Kafka's transaction.max.timeout.ms
TRANSACTION_END_WAIT_MS: Final = 5_000  # for the markers of a transaction, before its producer is told to come again
TRANSACTIONS_PER_COMMAND_MAX: Final = 100  # that one entry ends or forgets, with all that their groups are promised
TRANSACTIONAL_ID_IDLE_MS: Final = 7 * 86_400_000  # then it is forgotten, as Apache Kafka does
STREAMS_JOURNAL_BYTES: Final = 16 << 20  # of small writes that partitions share, until they are in the partitions' files
STREAMS_JOURNALED_BYTES: Final = 64 << 10  # a partition with more to write at a time does so in its own file
STREAMS_FLUSH_PARTITIONS: Final = 16  # partitions whose files get what the journal has
STREAMS_REMOVE_PARTITIONS: Final = 256  # partitions whose removal shares one checkpoint write and its directory syncs
STREAMS_WRITE_PARTITIONS: Final = 64  # partitions with much to write, whose files are open for that at a time
STREAMS_FILES_MAX: Final = 512  # of partitions that stay open when nobody uses them
STREAMS_FILES_DIVISOR: Final = 4  # or one in so many of the descriptors that the process may have, if that is less
BULK_RESERVE_BYTES: Final = 1 << 30  # of the volume stay free, for the log by which topics and files are deleted or moved
BULK_RESERVE_DIVISOR: Final = 6  # or one part in so many, if that is less; more than the cell's log stops at
STREAMS_SPACE_CHECK_MS: Final = 1_000  # how often the free space is looked at; less than the reserve is written in that time
STREAMS_FULL_RETRY_MS: Final = 500  # until a write is tried again for which the disk had no room
UNSYNCED_BYTES_MAX: Final = 16 << 20  # of one partition, acknowledged from memory before they are on the disk
UNSYNCED_BATCHES_MAX: Final = 1_000  # the same; they are counted whenever somebody asks
STREAMS_RETENTION_MS: Final = 30_000  # how often old segments are looked for
COMPACTIONS_REMEMBERED: Final = 16  # within delete.retention.ms: a deletion stays at most a sixteenth longer for that
COMPACTED_KEYS_MAX: Final = 500_000  # of one partition at a time: 60 MB; what has more is compacted in parts
VALIDATION_CPU_SHARE: Final = 0.005  # of a core, that a broker spends on decoding batches with sampled validation
VALIDATION_BURST_S: Final = 0.01  # of that CPU time, that an idle broker saves up
VALIDATION_CONNECTION_S: Final = 0.005  # of CPU time for the first batches of each connection, however busy the broker is
REJECTED_PRODUCERS_MAX: Final = 10_000  # pairs of producer and partition whose last rejected batch is remembered: about 3 MB
CHECKED_RECORDS_MAX: Final = 50_000  # of one batch, where a topic asks something of each record: about 50 ms
COMPACTED_RECORDS: Final = 200  # before others run again: less than 1 ms
STREAMS_CHECKPOINT_MS: Final = 10_000  # after a crash, what was written since the last one is read again
ABORTED_INLINE_MAX: Final = 256  # aborted transactions of one partition in the checkpoint; more go to a file of their own
ABORTED_PER_WRITE: Final = 8_192  # of them in one write, so that encoding them holds up the event loop only briefly
STREAMS_RECOVERY_PARTITIONS: Final = 16  # partitions at a start: each has up to STREAMS_READ_BYTES in memory, or one larger batch
PRODUCER_IDLE_MS: Final = 86_400_000  # then a partition forgets him, as Apache Kafka does
PRODUCER_CHANGES_MAX: Final = 1_000  # batches of one partition that can be cut and forgotten without reading the log again

# --- benchmarks ----------------------------------------------------------------------------------------------------------
BENCH_START_DEADLINE_S: Final = 60.0  # a cluster that does not serve by then has failed; JVMs on a loaded machine need 10 s
BENCH_STOP_DEADLINE_S: Final = 10.0  # after SIGTERM, before SIGKILL
BENCH_REPLY_DEADLINE_S: Final = 20.0  # a load without any reply for this long has failed; longer than any fail-over
BENCH_POLL_S: Final = 0.02  # how often a starting or recovering node is asked; small against what is measured, cheap on 2 cores

# --- client --------------------------------------------------------------------------------------------------------------
# places in lock queues given up while disconnected, to be removed on return; about 200 bytes each
LOCKS_ABANDONED_MAX: Final = 10_000
VALUE_BYTES_MAX: Final = 1_000_000  # of a user's data in one node: a server takes requests of 1 MiB, path and header included
BARRIER_PARTIES_MAX: Final = 10_000  # their names lie in one node, with about 55 bytes each
QUEUE_CANDIDATES_MAX: Final = 100  # entries that a consumer notes at one look: newer ones of a higher priority wait for so many
QUEUE_SPREAD_MAX: Final = 32  # of them, among which it chooses where others are faster
PARALLEL_READS_MAX: Final = 256  # reads of one listing under way at once: ZooKeeper throttles a server at 1,000 for all clients
FOLLOW_RETRY_S: Final = 5.0  # after the server refused to show what is followed: permissions may be mended
CONNECT_TRIES_SHORT: Final = 8  # tries of a client to reach a server before it is patient: twice all nodes of most cells
OUTAGE_LOG_S: Final = 3.0  # an outage is logged when it has lasted this long; a fail-over takes less
OUTAGE_LOG_FACTOR: Final = 5  # and again after 15 s, 75 s, …
CLOSE_S: Final = 3.0  # closing a session waits this long for the answer: the server has the request, a slow disk takes a second
IDENTIFIER_BYTES_MAX: Final = 512 << 10  # of who stands in a queue: servers end a connection that sends more than 1 MiB at once
CONTAINER_TRIES_MAX: Final = 5  # a container that goes each time before it is used; it goes seldom, so the second try is enough
FOREIGN_NODES_CHECKED_MAX: Final = 8  # numbered nodes of unknown makes beside a lock that are asked whether they are contenders
ACL_TABLE_MAX: Final = 4_096  # distinct access control lists shared between znodes; a cache, emptied when full
RESTORE_STEP_ITEMS: Final = 500  # of a snapshot that is installed, between two turns of the loop: about 1 ms
SNAPSHOT_SLICE_ITEMS: Final = 2_000  # items one snapshot slice looks at: about 2 ms, also where they take few bytes
MIRROR_TRANSACTION_RECORDS: Final = 2_000  # copied in one transaction: what a group may get again after it has moved
TOPIC_IN_FLIGHT_MAX: Final = 100_000  # records of one send_all that are on their way: as many as librdkafka queues
TABLE_PAGE_ROWS: Final = 682  # of a table: what a dict of 1,024 places takes; copied in 3 µs when it changes under a walk
SCRUB_SLICE_ITEMS: Final = 250  # items that one step of a full digest looks at: about 0.3 ms
SCRUB_PAUSE_MS: Final = 10  # between two such steps: a full digest takes 3 % of the loop, and 40 s for a million items
# the cell's time between two full digests, and for each item of the state: either way they take less than 1 % of the loop
SCRUB_EVERY_MS: Final = 1 << 14
SCRUB_ITEM_MS: Final = 1
SCRUB_IDLE_MS: Final = 60_000  # a log that stands still for this long has its state compared where it stands
# how often a node tells again the newest of its digests: to those that were away, and for what the network dropped
DIGEST_RESEND_MS: Final = 2_000
CONNECT_FRAME_BYTES_MAX: Final = 1_024  # the first frame of a connection: 44 or 45 bytes from every known client
# half of all, so that one address cannot take every connection; of fewer where there is room for fewer
CONNECTIONS_PER_ADDRESS_MAX: Final = 10_000
CLIENT_PIPELINE_BYTES_MAX: Final = 4 << 20  # unanswered request bytes held for one connection; beyond it the door stops reading
# reads of one connection that wait for its own writes: bounds the replies made at once to 64 MB
CLIENT_WAITING_READS_MAX: Final = 64
MULTI_READ_BYTES_MAX: Final = 4 << 20  # results of one multi read: what Java clients take in one packet
CENSUS_SLICE_NODES: Final = 5_000  # nodes counted at a time by getAllChildrenNumber and for mntr: about 1.5 ms of the loop
CENSUS_PAUSE_MS: Final = 4  # between two slices: a million nodes take about a second, and a quarter of the loop meanwhile
CENSUS_REST_US: Final = 30  # for each node counted, until monitors have it counted anew: a hundred times what it took
CENSUS_WAITING_MAX: Final = 1_024  # counts of more nodes than that which wait for each other on one node
CLIENT_OUTPUT_COUNT_BYTES: Final = 16 << 10  # unread replies of one client from which on they count among all that clients hold
CLIENT_OUTPUT_PAUSE_BYTES: Final = 1 << 20  # unread replies of one client after which the door stops reading from it
REQUESTS_PER_COMMAND_MAX: Final = 1_000  # requests in one run: bounds one apply to about 5 ms (rule 16)
SESSION_BUCKET_MS: Final = 100  # deadlines of sessions are rounded up to this, so that a tick costs nothing per session
# looks at how far the log had come, for leases: 100 s of them, or more with longer steps where sessions have longer timeouts
SESSION_MARKS_MAX: Final = 1_024
SESSIONS_EXPIRED_PER_COMMAND_MAX: Final = 64  # bounds the apply of one EXPIRE (rule 16)
SESSIONS_EXPIRED_PER_TICK_MAX: Final = 256  # and what one tick proposes: 5,000 sessions a second
# how often the leader looks for empty containers; one that is so at two looks goes: within a minute, as in ZooKeeper
CONTAINER_CHECK_MS: Final = 30_000
CONTAINERS_REAPED_PER_CHECK_MAX: Final = 10_000  # as there: ten thousand a minute
CONTAINERS_REAPED_PER_TICK_MAX: Final = 64  # one command: bounds its apply (rule 16), and a mass of them leaves room for clients
EXPIRE_RETRY_MS: Final = 2_000  # a proposed expiry that was not seen applied by then is proposed again
LOOP_STALL_MS: Final = 500  # a tick later than this is a stall of this process: it is not counted against any session
# without a known leader for this long clients are sent away: of the shortest session (4 s) a client that pings every third has
# 2.7 s left, less up to 0.8 s until the leader's loss is noticed, and it needs some to move
LEADERLESS_CLOSE_MS: Final = 1_500
# without one for this long, clients that connect are sent on at once: an election after a crash is over sooner, and a node that
# is cut off would only hold them up
LEADERLESS_REFUSE_MS: Final = 150
SESSIONS_PER_HEARTBEAT_MAX: Final = 8_192  # session ids in one note to the leader: 64 KB
BENCH_RELAY_BYTES_MAX: Final = 16 << 20  # held back in one direction of one connection; beyond it the relay stops reading

# --- console ---------------------------------------------------------------------------------------------------------------
CONSOLE_CONNECTIONS_MAX: Final = 64  # scrapers and a few browsers; beyond it the oldest connection is closed
CONSOLE_REQUEST_BYTES_MAX: Final = 16 << 10  # a request's head
CONSOLE_DEADLINE_MS: Final = 10_000  # from connecting to the end of the answer

# --- command line ----------------------------------------------------------------------------------------------------------
UP_START_TIMEOUT_MS: Final = 60_000  # nodes of a local cluster that do not serve by then are left out, if the others are a quorum
# if they are not, so many times as long: a first start makes 30 synced writes one after another, of up to 3 s each on a slow disk
UP_START_TIMEOUT_FACTOR: Final = 3
UP_STOP_TIMEOUT_MS: Final = 10_000  # a node that does not stop by then is killed
STATUS_TIMEOUT_MS: Final = 3_000  # one node's answer to `loggos status`
TESTING_START_TIMEOUT_MS: Final = 90_000  # a test cluster's answer to any order: more than it gives its nodes
TESTING_HEAL_TIMEOUT_MS: Final = 60_000  # until its nodes agree again
TESTING_POLL_MS: Final = 5  # how often they are asked
STATUS_BYTES_MAX: Final = 1 << 20  # what is read of such an answer: a cell of 255 nodes is told in 20 KB

# --- tour ------------------------------------------------------------------------------------------------------------------
# anything the tour waits for; far above what a loaded machine needs, so that only a real failure ends it
TOUR_WAIT_S: Final = 60.0
TOUR_POLL_S: Final = 0.03  # how often it looks: small against a fail-over, cheap on 2 cores
TOUR_STATUS_TIMEOUT_S: Final = 0.3  # one look at a console: a paused node does not answer, and workers' pipes hold more than this
TOUR_STOP_DEADLINE_S: Final = 5.0  # after asking a process to end, before SIGKILL
TOUR_RETRY_S: Final = 0.02  # a worker's first delay after a broken connection; the delays grow to ten times this

# --- exploring in simulation -----------------------------------------------------------------------------------------------
# of the wall clock, for a process with two seeds (10 s when quiet): only a loop without end takes longer
SIM_PROCESS_TIMEOUT_S: Final = 900.0
SIM_SEEDS_MAX: Final = 100_000  # in one call: days of work
SIM_SHRINK_RUNS_MAX: Final = 60  # runs spent on making one failing schedule smaller: two or three minutes
SIM_SHRUNK_FAILURES_MAX: Final = 4  # of one call; the others are printed with the command that shrinks them
SIM_VIOLATIONS_SHOWN_MAX: Final = 5  # of one seed; the first ones tell most

# --- load balancing: pool, middleware ----------------------------------------------------------------------------------------
METER_WINDOW_S: Final = 10.0  # latencies older than this no longer say how fast a server is now
METER_SAMPLES_MAX: Final = 16  # kept for one number of requests in flight: a median that is steady and still follows in time
METER_LEVELS_MAX: Final = 256  # numbers of requests in flight that are told apart; with the samples, 4,096 pairs of floats
LOAD_HEADER_BYTES_MAX: Final = 4 << 10  # a load report that is longer is not read: ours has 60 bytes
POOL_ENDPOINTS_MAX: Final = 10_000  # in one pool: beyond it every client should see a subset
POOL_REFRESH_S: Final = 10.0  # how often a source is asked for members, unless told otherwise
POOL_STOP_TIMEOUT_S: Final = 5.0  # for the background thread of a pool that is closed; it is a daemon, so nothing hangs on it
HEALTH_INTERVAL_S: Final = 5.0  # between two active checks of one end point: with two failures, 10 s to notice an idle death
HEALTH_TIMEOUT_S: Final = 1.0  # for one check: far above a round trip between regions
PROBE_TIMEOUT_S: Final = 0.5  # a probe's answer that is older says nothing of the load now
PROBES_IN_FLIGHT_MAX: Final = 64  # of one pool; more are not sent: a hung end point must not gather them
PROBE_CONNECTIONS_KEPT_MAX: Final = 4  # idle ones to one end point
PROBE_BODY_BYTES_MAX: Final = 64 << 10  # of an answer to a check or probe; a health page is smaller
PROBE_READ_BYTES: Final = 16 << 10  # one read of such an answer
HEALTH_IN_FLIGHT_MAX: Final = 64  # checks of one pool at once
POOL_FIRST_MEMBERS_TIMEOUT_S: Final = 5.0  # a request waits this long for the first answer of a pool's source
POOL_FIRST_RETRY_S: Final = 0.5  # a source that has named nobody yet is asked again after this long
CALL_TRIES: Final = 3  # of one call: the first and two retries, at three different end points
CALL_TRIES_MAX: Final = 10  # more is not patience but load
CALL_BACKOFF_S: Final = 0.025  # the first pause is drawn from 0 to this, and doubles; a retry goes elsewhere, so it is short
CALL_BACKOFF_S_MAX: Final = 0.25  # a pause is drawn from 0 to this at the most
ERROR_CAUSES_MAX: Final = 8  # errors looked at, from one to what it was raised from; clients wrap two or three times

# --- planning: measurements and forecasts ------------------------------------------------------------------------------------
OBSERVE_LINE_BYTES_MAX: Final = 1 << 20  # one line of a measurement file; longer ones are no measurements
OBSERVE_POINTS_MAX: Final = 16_000_000  # values of one source, all series together: a year of minutes of 30 series; 24 bytes each
OBSERVE_SERIES_MAX: Final = 10_000  # series of one source: about 1 KB each
SETTINGS_BYTES_MAX: Final = 16 << 20  # a file that a person writes: an intent, needs
TRACE_LINE_BYTES_MAX: Final = 1 << 16  # one line of a fleet's trace
TABLE_COLUMNS_MAX: Final = 1_000  # columns of one table
OBSERVE_DOCUMENT_BYTES_MAX: Final = 64 << 20  # a JSON document or an HTTP answer: held whole, and decoded about 6 times larger
OBSERVE_GRID_POINTS_MAX: Final = 2_000_000  # of a regular grid: a year of 16-second steps
FINDINGS_PER_KIND_MAX: Final = 5  # shown one by one; the rest is counted
PROMETHEUS_POINTS_MAX: Final = 11_000  # steps the server allows in one range query
PROMETHEUS_PIECES_MAX: Final = 1_000  # range queries that one request is cut into: 11 million points
PROMETHEUS_TIMEOUT_S: Final = 30.0  # for one answer
FORECAST_POINTS_MAX: Final = 100_000  # of a history: 11 years of hours; measured below a minute
FORECAST_FINE_POINTS_MAX: Final = 20_160  # of steps below an hour: two weeks of minutes, ten of five minutes
FORECAST_PERIOD_MAX: Final = 2_016  # steps in a season: a week of five-minute steps
FORECAST_SIMULATED_MAX: Final = 20_000_000  # paths × steps held at once: 160 MB
FORECAST_ORIGINS_MAX: Final = 8  # backtest origins: every model is fitted that often

# --- capacity planning: mathematics ----------------------------------------------------------------------------------------
PLANNER_SERVERS_MAX: Final = 1_000_000  # of one station: Erlang's recursion over them takes about 0.1 s
PLANNER_QUEUE_CAPACITY_MAX: Final = 1_000_000  # requests inside M/M/c/K: a few vectors of 8 MB
# steps of an exact mean value analysis, population vectors times stations: about 10 s
PLANNER_MVA_STEPS_MAX: Final = 2_000_000
# population vectors of an exact convolution, which takes the square of it: about 10 s
PLANNER_CONVOLUTION_STATES_MAX: Final = 10_000
PLANNER_SWEEPS_MAX: Final = 100_000  # of an approximate analysis; it usually needs tens
PLANNER_MEMBERS_MAX: Final = 10_000  # nodes in one exact availability: its dynamic programme takes the square of it
PLANNER_SEARCH_STEPS_MAX: Final = 300  # of one search for parameters; one that finds its way takes about 20
PLANNER_FOLDS_MAX: Final = 10  # parts of the points that are held back in turn, each of which costs one more fit

# --- resource management -----------------------------------------------------------------------------------------------------
FLEET_DEVICES_PER_NODE_MAX: Final = 64  # GPUs: above the largest machines sold; bounds what is looked at per node
FLEET_TASKS_PER_JOB_MAX: Final = 100_000  # one job's tasks: ten times the fleet that one scheduler is made for
FLEET_CHANGES_KEPT: Final = 65_536  # node changes that candidate lists can catch up with; who is further behind starts anew
FLEET_MIX_CLASSES_MAX: Final = 256  # task classes in the workload that fragmentation is measured against, the most frequent ones
FLEET_MEMO_MAX: Final = 200_000  # node states whose fragmentation is remembered: about 100 MB
FLEET_VICTIM_SETS_MAX: Final = 2_000  # sets of victims tried per node before the search falls back to a greedy one: about 5 ms
FLEET_VICTIM_NODES_MAX: Final = 64  # nodes searched for victims, those with the fewest in sight first
FLEET_EVICTIONS_PER_ROUND_MAX: Final = 1_000  # a round that wants more goes on in the next one
FLEET_MOVES_PER_ROUND_MAX: Final = 100  # of a rebalancing, unless its caller says otherwise
FLEET_REASONS_MAX: Final = 8  # of one explanation; the first ones tell most

# --- balance: policies, filters, guards -----------------------------------------------------------------------------------
BALANCE_VIEWS_MAX: Final = 32  # views a policy keeps a table for: the zones of a site, and a few before the last change
CHOICES_MAX: Final = 64  # end points compared by power of d choices: beyond that a full scan is cheaper and better
SAMPLE_TRIES_MAX: Final = 8  # draws per wanted place with unequal weights, until fewer than wanted have to do
PROBES_PER_PICK_MAX: Final = 16  # probes that one request may cause
PROBE_POOL_MAX: Final = 1_024  # answers kept by one balancer; the paper's pools have 16, and each pick looks at all
PROBE_REPORTS_KEPT: Final = 128  # last reports that the hot threshold of Prequal is a quantile of
RING_POINTS_MAX: Final = 1_000_000  # points of one hash ring: about 100 MB, 1.3 s to build
MAGLEV_SLOTS_MAX: Final = 5_000_011  # slots of a Maglev table, as Envoy has it: 40 MB, 13 s to fill
LATENCIES_KEPT: Final = 1_024  # last latencies that hedging and deadlines take quantiles of: 1 in 100 is 10 samples
HTTP_PLANS_KEPT: Final = 256  # plans for kinds of HTTP request (pool, method, body), which are made once
CONCURRENCY_MAX: Final = 1_000_000  # the most that an adaptive concurrency limit may be told to grow to

# --- discrete-event simulation -----------------------------------------------------------------------------------------------
DES_EVENTS_MAX: Final = 1_000_000_000  # of one run: half an hour; a model that has not ended by then feeds itself
DES_IDLE_TIMERS_MIN: Final = 1_024  # timers called off are swept out of the queue when they are half of it, and this many
FARM_SERVERS_MAX: Final = 100_000  # of one simulated farm: what a million events a second still move
FARM_BALANCERS_MAX: Final = 10_000

# --- capacity planning: plans ------------------------------------------------------------------------------------------------
PLAN_REPLICAS_PLACED_MAX: Final = 1_000_000  # partition replicas that a plan places one by one: about 10 s; more are counted
PLAN_REPLICAS_EACH_MAX: Final = 15  # replicas of one partition that are tried: more than any system keeps
PLAN_STRICTER_TRIES: Final = 8  # halvings of the outage that voters and replicas are allowed, until all parts together fit
