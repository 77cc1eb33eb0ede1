"""What a node remembers about its cluster apart from its log: the cluster id, who the node is, and the last known members.

A secured node keeps this record with its secrets, outside the data directory. So a node whose data was wiped finds its cluster
again, and never starts a second one. A node of a cluster with [voters] has no record until the members first change.
"""

from __future__ import annotations

from typing import Final, Protocol

import msgspec

from loggos.base.errors import ConfigError
from loggos.base.interfaces import Disk
from loggos.node.registrations.state_machine import NodeInfo
from loggos.storage import file_io
from loggos.storage.identity import NO_CLUSTER_ID

PATH: Final = "member.json"
_TEMPORARY: Final = "member.json.tmp"


class NodeRemovedError(ConfigError):
    """The exception that stops a node because it was removed from its cluster, or another machine has replaced it."""

    def __init__(self, node: int) -> None:
        super().__init__(
            f"node {node} is not a member of its cluster: it was removed, or replaced by another machine. "
            "To use this machine again, move its data directory aside and run `loggos join`"
        )


class MemberRecord(msgspec.Struct, frozen=True):
    """The record that a node saves outside its log: its cluster id, its own id, and the last member list that it knows.

    The JSON keys are stored, so they must not change.
    """

    cluster_id: int  # 0 only for a node that is to found the cluster and has not done so
    node: int
    joined: int = 0  # the log slot in which this node joined; 0 for the nodes of the first start
    members_slot: int = 0  # the log slot of the change that resulted in `members`
    members: tuple[NodeInfo, ...] = ()
    recovered_from: int = NO_CLUSTER_ID  # the cluster id before `loggos recover`
    is_removed: bool = False


def founder_record(node: int) -> MemberRecord:
    """Return the record that `loggos init` saves for a cluster's first node: its node id, and no cluster id yet.

    The missing cluster id permits that node to bootstrap a cluster.
    """
    return MemberRecord(NO_CLUSTER_ID, node)


def decode_record(data: bytes, path: str) -> MemberRecord:
    """Decode a node's record of its cluster from the JSON in the file `path`. Raises ConfigError if it is damaged."""
    try:
        return msgspec.json.decode(data, type=MemberRecord)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ConfigError(f"{path} is damaged ({error}): restore it, or join again with `loggos members replace`") from None


class RecordStore(Protocol):
    """The interface for storing a node's cluster id and last known members outside its log."""

    async def load(self) -> MemberRecord | None:
        """Return the node's saved cluster id and last known members, or None. Raises ConfigError if they cannot be read."""

    async def save(self, record: MemberRecord) -> None:
        """Save the node's cluster id and last known members atomically and durably. Raises a LoggosError if that fails."""


class DiskRecordStore:
    """Stores a node's cluster id and last known members in its data directory. Nodes without a secrets directory use it."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    async def load(self) -> MemberRecord | None:
        """Read the node's cluster id and last known members from its data directory, or return None if they were never saved."""
        if PATH not in await self._disk.list(""):
            return None
        return decode_record(await file_io.read_whole(self._disk, PATH), PATH)

    async def save(self, record: MemberRecord) -> None:
        """Write the node's cluster id and last known members to its data directory, atomically and durably."""
        await file_io.remove(self._disk, _TEMPORARY)
        await file_io.write_new(self._disk, _TEMPORARY, msgspec.json.encode(record))
        await self._disk.rename(_TEMPORARY, PATH)
        await self._disk.sync_dir("")
