"""What a backup client, a node's control process and its data process exchange during a backup."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import Annotated, Final

import msgspec

from loggos.base.errors import LoggosError
from loggos.protocols.succession import Origin

PIECE_BYTES: Final = 4 << 20  # the unit of reading and storing; one piece delays a control process by a few milliseconds
SOCKET: Final = "bak.sock"  # in the data directory; the data process listens there while a backup runs
ADMIN: Final = "console"  # the name of the console's address among a registration's addresses
LOCK_WAIT: Final = "the prune is waiting"  # begins the notice of a wait for a lock, which is passed on as a step of progress
CHUNK_LENGTH: Final = struct.Struct(">I")  # precedes each chunk in a piece of the replicated state
VERSION: Final = struct.Struct(">Q")  # precedes the batches in the response to ReadBatches

Offset = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]


class BackupError(LoggosError):
    """A backup cannot be taken, read or restored."""


class PassphraseError(BackupError):
    """The passphrase, or its absence, does not suit a backup or a repository. That is no sign of damage."""

    @classmethod
    def missing(cls, what: str) -> PassphraseError:
        """Return the error for encrypted data without a passphrase."""
        return cls(
            f"{what} is encrypted: give its passphrase with --passphrase-file or LOGGOS_BACKUP_PASSPHRASE, and no --unencrypted"
        )

    @classmethod
    def wrong(cls, what: str) -> PassphraseError:
        """Return the error for another passphrase."""
        return cls(f"the passphrase is wrong for {what}: give the one with which the first backup there was begun")

    @classmethod
    def needless(cls, what: str) -> PassphraseError:
        """Return the error for plain data with a passphrase."""
        return cls(
            f"{what} is not encrypted: put encrypted backups into an empty folder, or add to the plain ones with "
            "--unencrypted. To read plain ones, leave out --passphrase-file and LOGGOS_BACKUP_PASSPHRASE"
        )


class FrameType(IntEnum):
    """The types of message with which a node's main process fetches backup data from its child process.

    A connection carries one request, and then its result or the reason why it failed.
    """

    REQUEST = 1
    DONE = 2
    FAILED = 3


class Begun(msgspec.Struct, frozen=True):
    """The response to a client that has begun a backup. It names the backup, and says where to read its data.

    `node` has saved the snapshot of the cluster's metadata. `consoles` has the HTTP address of each node that serves partitions
    or blocks. `leaders` are the nodes that lead any partition, and `offline` names some of the partitions without a leader.
    `history` has the names of the cluster's recent backups.
    """

    name: str
    cluster: str
    node: int
    index: int
    wall_ms: int
    is_secured: bool
    is_enforced: bool
    consensus: str
    history: list[str]
    state_pieces: int
    consoles: dict[int, str]
    partitions: int
    leaders: list[int]
    offline: list[str]
    offers_keys: bool = False  # whether this client may call backup/keys
    cluster_id: int = 0
    nodes: tuple[str, ...] = ()  # their addresses for ZooKeeper clients
    origin: Origin = Origin()
    omitted_volumes: dict[str, str] | None = None  # as in the manifest


class DataRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="read"):
    """The base class of a backup client's requests for partition or block data. A node serves them only while `backup` runs."""

    backup: str


class ReadCuts(DataRequest, frozen=True, tag="cuts"):
    """Asks a node for the offset range to back up of each partition that it led when the backup began, as a MessagePack list."""


class ReadBatches(DataRequest, frozen=True, tag="batches"):
    """A backup client's request for the Kafka record batches of one partition from `offset` up to `until`.

    `start` and `end` are the whole range of offsets that the backup copies from that partition.
    """

    topic: Annotated[bytes, msgspec.Meta(max_length=16)]
    number: Offset
    start: Offset
    end: Offset
    offset: Offset
    until: Offset


class ReadBlock(DataRequest, frozen=True, tag="block"):
    """Asks for a byte range of a block's file. The response is shorter if the node does not have all of it."""

    block: Offset
    offset: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]
    size: Annotated[int, msgspec.Meta(gt=0, le=PIECE_BYTES)]


class ReadExtents(msgspec.Struct, frozen=True, tag_field="read", tag="extents"):
    """Asks for the bytes of block ranges that the change feed keeps, from whichever nodes have them. It needs no backup."""

    extents: bytes


AnyDataRequest = ReadCuts | ReadBatches | ReadBlock
SourceRequest = AnyDataRequest | ReadExtents  # what a node's data process serves


def state_chunks(piece: bytes) -> Iterator[bytes]:
    """Split `piece`, a stored part of a backup's metadata snapshot, into its length-prefixed chunks, and yield them."""
    at = 0
    while at < len(piece):
        start = at + CHUNK_LENGTH.size
        at = start + CHUNK_LENGTH.unpack_from(piece, at)[0]
        yield piece[start:at]
