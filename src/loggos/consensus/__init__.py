"""The replicated log: Multi-Paxos without I/O.

Events go in and effects come out; there is no clock or socket, and payloads are opaque. The *engine* is this logic, and its
*driver* is the code that does the I/O (node/replica.py). As in etcd's Raft, a `Ready` lists the writes, messages and chosen
entries that the driver must handle next. The *chosen prefix* is the slot up to which everything is chosen (Raft's commit index).
An *incarnation* identifies a node's data directory, and changes when the node loses its data. A leader is *settled* once the
no-op that opens its term is chosen.

A driver runs one engine per log through the interface below. Any other engine must pass the same test suite.

    step(sender, incarnation, message)   handle a message from that incarnation of any node of the cluster
    tick(now_ms)                         advance the monotonic time
    peer_lost(node)                      a peer's connection broke; if it was the leader's, an election starts at once
    propose(payload, kind=DATA) -> bool  append one batch; False if not a settled leader, or too many slots are in flight
    can_propose() -> bool                whether `propose` would accept a batch
    in_flight() -> int                   the number of slots that are proposed and not yet chosen
    read_barrier(context)                request a linearizable read point; the answer comes in Ready.reads
    admit(node, incarnation)             a voter came back empty with another incarnation (safety rule 6); the leader proposes
                                         its Rejoin once it has caught up. Call this on every node for every peer handshake
    can_change_members() -> bool         whether this node leads, and no membership change is under way
    change_members(voters, learners, details, batch) -> bool
                                         propose other members, with at most one voter more or less (reconfiguration.py)
    next_slot() -> Slot                  the slot that this leader's next proposal takes
    is_caught_up(node) -> bool           whether a member answers this leader and holds nearly the whole log
    can_rely_on(voters) -> bool          whether a majority of these nodes are responsive, are caught up and lost no data
    ready() -> Ready | None              return the work that the driver must do next
    has_ready() -> bool                  whether `ready` may return work
    idle_ms() -> int                     how long the engine needs no tick
    persisted(number)                    Ready `number` and all earlier ones are durable
    applied(slot)                        the state machine has applied everything up to `slot`
    compact(slot)                        entries up to `slot` may be dropped from memory
    snapshot_arriving()                  a snapshot chunk arrived, so no entries are fetched for a while
    pause_apply(on)                      while the state machine is being replaced, deliver nothing and do not lead
    snapshot_installed(slot, membership, origin_applied, sender)
                                         a snapshot has replaced the state machine; later entries are fetched from `sender`
    snapshot_sent(node, slot, ok)        a snapshot transfer to a peer has ended
    snapshot_wanted(slot) -> bool        whether a snapshot at `slot` would advance this node
    applied_state() -> AppliedState      the consensus state that a snapshot at the applied slot must store
    peer_chosen(node) -> Slot            a peer's chosen prefix, as far as this node knows
    set_has_waiters(on)                  clients on this node are waiting, so it needs commit notifications at once
    peer_has_waiters(node)               a peer forwarded a proposal, so it has waiters; its heartbeat replies update this
    set_backpressure(on)                 while the disk's backlog is at its limit, accept and propose no entries
    disk_late_ms() -> int                how long this leader's disk has lagged behind the quorum
    prefer_others(on)                    campaign after the other voters, so that one of them leads if it can
    step_down(reason)                    give up leadership, for a hung disk or a shutdown
    status() -> Status                   the role, the leader and the log positions

The driver's duties for every Ready, in order:

1. Send `messages` at any time. They may be lost, duplicated or reordered.
2. Persist `hard_state` and `entries`, Ready by Ready, in parallel with sending. Several Readys may share one write. Any part of a
   write that was not yet reported may survive a crash, with entries in their order (the journal's torn tail rule).
3. When the write is durable, call `persisted(number)`, and only then send `messages_after`. A Ready with nothing to write is
   durable at once, but never before the Readys ahead of it.
4. Apply `committed` in order, each entry once, then call `applied`. Applying does not wait for persistence. `codec.batch_of`
   returns the commands in an entry.
5. For each node in `send_snapshot`, stream a snapshot whose slot is at least the engine's first held slot minus 1, and report the
   result with `snapshot_sent`. Do not `compact` beyond that slot meanwhile. A snapshot must store `applied_state()`.
6. After a received snapshot is durable and installed, call `snapshot_installed`.
7. Call `ready` again until it returns None. Call `tick` every 10 ms, or after `idle_ms` if that is longer.
8. If persisting fails, stop the node. Never retry.
9. Messages from an earlier incarnation of a peer may still arrive, so pass `step` the incarnation from the handshake.
   If `step` raises PeerError, close that connection; the engine remains usable.
10. Never use a `read_barrier` context twice in one run of a node.
"""
