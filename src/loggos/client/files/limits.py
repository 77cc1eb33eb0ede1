"""The limits of the files client, each with its reason and unit."""

from __future__ import annotations

from typing import Final

TIMEOUT_S: Final = 30.0  # for a node's response, and for trying other nodes; a node without a quorum responds after 20 s
UPLOAD_TIMEOUTS: Final = 3  # the multiple of the timeout for an upload, whose node may be replacing a replica
SCAN_TIMEOUTS: Final = 120  # the multiple for operations that read a whole file or tree before they respond
CONNECT_TIMEOUT_S: Final = 3.0  # for connecting, and for discovering the nodes
SIGN_IN_TIMEOUT_S: Final = 10.0  # for discovering a secured node, which delays its rejection of a secret by up to 3 s
QUICK_CONNECT_S: Final = 0.3  # for connecting to a cluster member while others remain to be tried
TCP_TIMEOUT_S: Final = 6  # A host that acknowledges nothing for this long is down, and not just slow.
BACKOFF_S: Final = 0.05  # after all nodes have failed; doubles each time
BACKOFF_S_MAX: Final = 1.0
LOST_RESPONSES_MAX: Final = 8  # in a row, per change or per read offset; more than a cluster has nodes
IDLE_S: Final = 30.0  # An idle connection is not reused after this, because servers close it after 60 s.
OPEN_PIN_S: Final = 60  # how long a node keeps the version of an open file after each request; the most that it allows
STREAM_PIN_S: Final = 3  # the same between the two requests of a download; a node delays every deletion that long anyway
IDLE_CONNECTIONS_MAX: Final = 16  # per node
CLUSTERS_KEPT: Final = 16  # clusters whose connections a process keeps while no file system uses them
PIECE_BYTES: Final = 1 << 20  # sent or received at a time
SMALL_BYTES: Final = 128 << 10  # A file up to this size is read whole, and from Loggos together with others.
BATCH_FILES_MAX: Final = 256  # small files that one request reads; the most that a node returns
BATCH_PATHS_BYTES: Final = 4_000  # of their paths, so that the request's URL usually passes a reverse proxy
BUFFERED_BYTES: Final = 32 << 10  # how much of a body a host accepts even while its node is not reading
LINE_BYTES: Final = 1_024  # searched for a line end at a time
MEMORY_BYTES: Final = 16 << 20  # buffered in memory by a writer; the rest of a part goes to a temporary file
CONCURRENT_BYTES_MAX: Final = 4 * MEMORY_BYTES  # in the buffers of the files that are copied concurrently
PART_BYTES: Final = 128 << 20  # One block. A writer uploads this much at a time, and repeats it if the node fails.
