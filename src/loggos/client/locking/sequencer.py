"""Sequencers: strings that name one acquisition of a lock, so that any process can check whether it still holds the lock.

A sequencer contains the lock's mode, the fencing token, and the path of the holder's znode including its chroot. The check is a
`sync`, a listing of the queue and an `exists`, sent together. A znode that is first in its queue stays first until it is deleted,
so the two reads need not be atomic. A sequencer is not a secret: any client that may read the queue could construct it.

Source: Chubby, section 2.4.
"""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Literal, get_args

from kazoo.client import KazooClient
from kazoo.exceptions import BadArgumentsError, NoNodeError
from kazoo.protocol.serialization import Exists, GetChildren, Sync

from loggos.base.errors import ClientError
from loggos.client.connection.driver import Driver
from loggos.client.connection.retry import with_retry
from loggos.client.connection.server_errors import checked_path
from loggos.client.locking.lock_node import is_unchanged
from loggos.client.locking.node_names import is_session_owner, parse_node_name, predecessor
from loggos.protocols.lock_delay import is_placeholder

LockMode = Literal["exclusive", "shared"]
# A path of 4,096 bytes fits. The bound keeps an oversized text from becoming a request for which the server drops the connection.
_ENCODED_PATH_MAX: Final = 8192
_FORMAT: Final = re.compile(rf"seq1\.(exclusive|shared)\.([0-9]{{1,19}})\.([A-Za-z0-9_-]{{1,{_ENCODED_PATH_MAX}}})")


@dataclass(frozen=True, slots=True)
class Sequencer:
    """The contents of a sequencer. `node_path` is the holder's znode, including the holder's chroot."""

    node_path: str
    mode: LockMode
    token: int

    @property
    def lock_path(self) -> str:
        """The path of the lock, including the holder's chroot."""
        return self.node_path.rpartition("/")[0] or "/"

    @property
    def node_name(self) -> str:
        """The name of the holder's znode."""
        return self.node_path.rpartition("/")[2]

    def encode(self) -> str:
        """Return the sequencer as text that needs no quoting in a URL, an HTTP header or a shell."""
        path = base64.urlsafe_b64encode(self.node_path.encode()).decode().rstrip("=")
        return f"seq1.{self.mode}.{self.token}.{path}"


def parse_sequencer(text: object) -> Sequencer | None:
    """Return the contents of a sequencer, or None if no lock could have produced `text`."""
    match = _FORMAT.fullmatch(text) if isinstance(text, str) else None
    if match is None:
        return None
    try:
        node_path = checked_path(base64.urlsafe_b64decode(match[3] + "==").decode())
    except (ValueError, ClientError):
        return None
    parsed = parse_node_name(node_path.rpartition("/")[2])
    if parsed is None or is_placeholder(node_path):
        return None
    # The znode's name determines the mode, so a text that claims another mode fails the comparison.
    sequencer = Sequencer(node_path, "shared" if parsed[0].shared else "exclusive", int(match[2]))
    return sequencer if sequencer.encode() == text else None


async def check_sequencer(driver: Driver, text: str, path: str | None = None, mode: LockMode | None = None) -> bool:
    """Return whether the sequencer `text` names a current holder. The arguments are those of `Cluster.check_sequencer`."""
    if path is not None:
        checked_path(path)
    if mode is not None and mode not in get_args(LockMode):
        raise ClientError(f"invalid lock mode {mode!r}: use 'exclusive' or 'shared'")
    sequencer = parse_sequencer(text)
    if sequencer is None:
        return False
    if path not in (None, sequencer.lock_path) or mode not in (None, sequencer.mode):
        return False
    failure = f"the sequencer of the lock at {sequencer.lock_path} could not be checked"
    return await with_retry(driver, sequencer.lock_path, partial(_is_holder, driver, sequencer), failure)


async def _is_holder(driver: Driver, sequencer: Sequencer) -> bool:
    client = driver.session.client
    synced = _send_without_chroot(client, Sync(sequencer.lock_path))
    listed = _send_without_chroot(client, GetChildren(sequencer.lock_path, None))
    found = _send_without_chroot(client, Exists(sequencer.node_path, None))
    try:
        await driver.wait_for_reply(synced)
        names = await driver.wait_for_reply(listed)
        stat = await driver.wait_for_reply(found)
    except (NoNodeError, BadArgumentsError):  # BadArguments: the path is longer than any znode's
        return False
    is_first = sequencer.node_name in names and predecessor(names, sequencer.node_name) is None
    return is_first and is_unchanged(stat, sequencer.token) and is_session_owner(int(stat.ephemeralOwner))


def _send_without_chroot(client: KazooClient, request: Any) -> Any:
    """Send a request and return kazoo's pending result. All of kazoo's public methods would prepend this client's chroot."""
    pending = client.handler.async_result()
    client._call(request, pending)
    return pending
