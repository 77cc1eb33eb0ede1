"""Taking, sending and receiving a node's snapshots. All of this runs in background tasks while the log continues.

- `creator` takes a snapshot when the journal has grown, and truncates the journal.
- `sender` streams the newest snapshot to a peer that lags behind the log in memory.
- `receiver` stores a peer's snapshot and installs it as this node's state.
- `manager` holds those three for the replica, and `meta` defines the consensus state that a snapshot stores.

The chunks of a snapshot are serialised state. A transfer is BEGIN, then CHUNKs with at most SNAPSHOT_CHUNKS_AHEAD
unacknowledged, then END; the last ACK confirms the installation. A broken transfer leaves no file behind.
"""
