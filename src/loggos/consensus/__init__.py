"""The replicated log: Multi-Paxos or Raft, without I/O.

Events go in and effects come out; there is no clock or socket, and payloads are opaque. The *engine* is this logic, and its
*driver* is the code that does the I/O (node/replica.py). As in etcd's Raft, a `Ready` lists the writes, messages and chosen
entries that the driver must handle next. The *chosen prefix* is the slot up to which everything is chosen (Raft's commit index).
An *incarnation* identifies a node's data directory, and changes when the node loses its data. A leader is *settled* once the
no-op that opens its term is chosen.

A driver knows only the interface in engine.py, and gets its engine from engines.py. The algorithms are in paxos/ and raft/.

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
7. Call `ready` again while `has_ready`, until it returns None. Call `tick` every 10 ms, or after `idle_ms` if that is longer.
8. If persisting fails, stop the node. Never retry.
9. Messages from an earlier incarnation of a peer may still arrive, so pass `step` the incarnation from the handshake.
   If `step` raises PeerError, close that connection; the engine remains usable.
10. Never use a `read_barrier` context twice in one run of a node.
"""
