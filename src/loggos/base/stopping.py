"""The deadlines of the steps in which a node stops (docs/decisions/machines.md), and the wait that they share.

A step ends as soon as its work is done. All deadlines together stay below NODE_STOP_S, which is less than systemd allows.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from loggos.base.limits import PROCESS_STOP_MS

HTTP_REQUESTS_S: Final = 3.0  # for the requests of the web console, and again for those of the admin API
QUIESCE_S: Final = 0.5  # for the proposals in flight before a leader resigns; writes pause meanwhile
ELECTION_WAIT_S: Final = 2.0  # without a leader for this long, a stopping node does not count on a quorum
TRANSFERS_S: Final = 15.0  # for WebHDFS uploads and downloads
STALLED_CLIENT_S: Final = 5.0  # a transfer whose client has sent or read nothing for this long is not waited for
REDIRECT_S: Final = 0.5  # for a WebHDFS client to follow a redirect that it has just received
REQUESTS_S: Final = 2.0  # for ZooKeeper requests, for Kafka's Produce requests, and for its other requests
PARTITION_LEADERS_S: Final = 3.0  # for the log to record the stop, and again for the elections of partition leaders
CHILD_STOP_S: Final = TRANSFERS_S + 2 * REQUESTS_S + 2 * PARTITION_LEADERS_S + PROCESS_STOP_MS / 1000  # then it is killed
NODE_STOP_S: Final = CHILD_STOP_S + 17.0  # with the control process's own steps; then `loggos up` kills the node

_POLL_S_MIN: Final = 0.001
_POLL_S_MAX: Final = 0.02


async def wait_until(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Wait until the condition holds or the timeout has passed, and return whether it holds. Early checks are more frequent."""
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    while not condition():
        waited_s = loop.time() - began_s
        if waited_s >= timeout_s:
            return False
        await asyncio.sleep(min(max(waited_s / 4, _POLL_S_MIN), _POLL_S_MAX))
    return True
