"""The bounds of the client of files, each with its reason and unit."""

from __future__ import annotations

from typing import Final

TIMEOUT_S: Final = 30.0  # of a node's silence, and of trying others; a node without a quorum says so after 20 s
UPLOAD_TIMEOUTS: Final = 3  # an upload may be silent for so many: its node may be replacing a replica
SCAN_TIMEOUTS: Final = 120  # the same of what reads a whole file or tree before it answers
CONNECT_TIMEOUT_S: Final = 3.0  # to connect, and to say where the nodes are
QUICK_CONNECT_S: Final = 0.3  # to connect to a member of the cell while others have not been tried
TCP_TIMEOUT_S: Final = 6  # in which a machine's TCP confirms nothing: then it is gone, and not just slow
BACKOFF_S: Final = 0.05  # after all nodes have failed; it doubles
BACKOFF_S_MAX: Final = 1.0
LOST_RESPONSES_MAX: Final = 8  # in a row, to one change or at one offset of a read: more than a cell has nodes
IDLE_S: Final = 30.0  # a connection is not used again after it: servers close theirs at 60 s
IDLE_CONNECTIONS_MAX: Final = 16  # to one node
CLUSTERS_KEPT: Final = 16  # whose connections a process keeps while no file system uses them
CONF_BYTES_MAX: Final = 64 << 10  # of the answer to `conf`, which has a few hundred
PIECE_BYTES: Final = 1 << 20  # sent or received at once
BUFFERED_BYTES: Final = 32 << 10  # of a body, that a machine takes even while its node reads nothing
LINE_BYTES: Final = 1_024  # searched for a line's end at once
MEMORY_BYTES: Final = 16 << 20  # that a writer holds; the rest of its part waits in a temporary file
PART_BYTES: Final = 128 << 20  # that a writer sends at once, and again if its node dies: one block
