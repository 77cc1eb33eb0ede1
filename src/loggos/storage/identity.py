"""`identity.json`, which records the cluster and node that a data directory belongs to.

It is written before anything else, and is only ever replaced atomically. A node rejects, without modifying it, a directory of
another cluster, another node, another set of voters, another consensus engine or a newer format. Cluster names are easily reused,
so a cluster is also identified by a random cluster id, which is stored under the key `founding`.

The engines share the formats of the journal and the snapshots, but would misread each other's. Format 3 adds the key `consensus`,
so releases that know only Paxos reject a Raft directory. A Paxos directory has format 2, which those releases read.

The file also holds the node's incarnation: a number that changes whenever the node loses its data, and with it the promises that
it made as a voter. An incarnation is never guessed.

Every journal segment holds a copy of the identity (`encode_owner`), because cleaners of temporary directories remove files by age
and this file is rarely rewritten. The copy is used if the file is missing or corrupt, since an intact journal holds all the
promises. A valid file takes precedence, because only the file records that promises were lost.

If the file is unreadable, or is missing while data exists, and the journal has no copy, the directory counts as damaged and its
promises as lost. Damaged journals and snapshots are never deleted; `quarantine_damaged` moves them to `damaged-N/`. Before the
first file moves, the identity is marked `is_lost`. From then on, even after a crash, the node must rejoin with another
incarnation (safety rule 6).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from crc32c import crc32c

from loggos.base.engine_names import HOW_TO_SWITCH, PAXOS
from loggos.base.errors import ConfigError, DamageError
from loggos.base.ids import Incarnation, NodeId
from loggos.base.interfaces import Disk
from loggos.base.limits import SEGMENT_BYTES
from loggos.storage import file_io, journal, snapshots
from loggos.storage.recovery import JournalRecovery

PATH: Final = "identity.json"
RECOVERED: Final = "recovered"  # a staging directory whose contents are about to replace this one's (node/disaster_recovery.py)
RESTORING: Final = "unfinished-restore"  # exists until a restore has filled this directory (backups/restore/from_backup.py)
DAMAGED: Final = "damaged"
FORMAT_VERSION: Final = 3
PAXOS_FORMAT_VERSION: Final = 2
_CHECKSUM: Final = b'"checksum":'  # the last key in every format, so that corruption can be distinguished from a newer format
NO_CLUSTER_ID: Final = 0  # not known yet
LEGACY_CLUSTER_ID: Final = 1  # the id of every cluster that was created before cluster ids existed
CLUSTER_ID_BITS: Final = 62
# Ids are drawn from two ranges, which decide what Kafka clients see as the cluster's id (streams/cluster_id.py).
FIRST_OLD_CLUSTER_ID: Final = 2  # of clusters that were created by release 0.7.0 or earlier
FIRST_CLUSTER_ID: Final = FIRST_OLD_CLUSTER_ID + (1 << CLUSTER_ID_BITS)
_TEMPORARY: Final = "identity.json.tmp"


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of `identity.json`: the cluster and node that a data directory belongs to. The JSON keys must not change.

    `incarnation` changes when the node loses its data, so that its earlier votes do not count for the empty disk.
    """

    cluster: str = msgspec.field(name="cell")
    node: NodeId
    incarnation: Incarnation
    voters: Sequence[int]  # the voters at the start of the log; empty if this directory learns them from the log
    has_journal: bool = False  # a journal was created under this identity; if there is none, it was lost
    is_lost: bool = False  # this incarnation's promises were lost, so the node must take another
    cluster_id: int = msgspec.field(default=LEGACY_CLUSTER_ID, name="founding")  # random, and the same on all nodes
    consensus: str = PAXOS
    format: int = PAXOS_FORMAT_VERSION  # follows from `consensus`; filled in by `write`
    checksum: int = 0  # CRC-32C of the same text with checksum 0; filled in by `write`


def _has_valid_checksum(data: bytes) -> bool:
    head, key, tail = data.rpartition(_CHECKSUM)
    return tail.strip() == b"%d}" % crc32c(head + key + b"0}")


class _Version(msgspec.Struct):
    format: int


def encode(identity: Identity) -> bytes:
    """Encode a data directory's identity as JSON, with its checksum."""
    fields = msgspec.to_builtins(identity) | {"format": FORMAT_VERSION, "checksum": 0}
    if identity.consensus == PAXOS:
        del fields["consensus"]
        fields["format"] = PAXOS_FORMAT_VERSION
    fields["checksum"] = crc32c(msgspec.json.encode(fields))
    return msgspec.json.encode(fields)


def encode_owner(identity: Identity) -> bytes:
    """Encode the backup copy of a data directory's identity that is stored in every journal segment."""
    return encode(msgspec.structs.replace(identity, has_journal=True, is_lost=False))


async def load(
    disk: Disk,
    *,
    cluster: str | None = None,
    node: NodeId | None = None,
    voters: Sequence[int] | None = None,
    consensus: str | None = None,
) -> Identity | None:
    """Return the cluster and node that the data directory belongs to, from `identity.json`, or None for a new directory.

    Raises ConfigError if the directory has a newer format, is not a Loggos data directory, or belongs to another cluster, node,
    set of voters or engine than the given ones. Raises DamageError if the file is unreadable, or is missing while a journal or
    snapshot exists, and the journal has no backup copy of it.
    """
    try:
        identity = await _read(disk)
    except DamageError:
        identity, is_intact = await _copy_in_journal(disk)
        if identity is None:
            raise
        if not is_intact:
            _check_engine(identity, consensus)  # or the node would set the data aside, and record the wrong engine
            raise
    if identity is not None:
        _check_matches(identity, cluster, node, voters)
        _check_engine(identity, consensus)
    return identity


async def _read(disk: Disk) -> Identity | None:
    """Read `identity.json`. Return None if the data directory has neither that file nor a journal or snapshot."""
    names = await disk.list("")
    if RECOVERED in names and PATH in await disk.list(RECOVERED):
        raise ConfigError("`loggos recover` was interrupted in the data directory: run it again")
    check_no_unfinished_restore(names)
    if PATH not in names:
        for directory, suffix in ((journal.DIRECTORY, ".log"), (snapshots.DIRECTORY, ".snap")):
            inside = await disk.list(directory) if directory in names else []
            if any(name.endswith(suffix) for name in inside):
                raise DamageError(PATH, 0, f"the file is missing, but {directory}/ is not empty")
            if inside:
                raise ConfigError(
                    f"{directory}/ in the data directory holds the unknown file {inside[0]!r}: use another directory"
                )
        return None
    return decode(await file_io.read_whole(disk, PATH))


def check_no_unfinished_restore(names: Collection[str]) -> None:
    """Raise ConfigError if these entries of a data directory show an unfinished restore. A node would start without its data."""
    if RESTORING in names:
        raise ConfigError("an import or restore into the data directory has not finished: run it again, or empty the directory")


async def _copy_in_journal(disk: Disk) -> tuple[Identity | None, bool]:
    """Return the journal's last copy of the identity before any damage, and whether the whole journal is intact."""
    recovery = JournalRecovery(disk, journal.DIRECTORY, SEGMENT_BYTES)
    is_intact = False
    with suppress(DamageError):
        await recovery.scan()
        is_intact = True
    try:
        return (decode(recovery.found.owner) if recovery.found.owner else None), is_intact
    except DamageError:
        return None, False


async def engine_in_journal(disk: Disk) -> str | None:
    """Return the consensus engine that wrote the journal, or None if the part before any damage does not name it."""
    identity, _ = await _copy_in_journal(disk)
    return None if identity is None else identity.consensus


async def repair(disk: Disk, identity: Identity) -> bool:
    """Rewrite `identity.json` from `identity` if the file is missing or corrupt. Return whether it was rewritten."""
    with suppress(DamageError):
        if await _read(disk) is not None:
            return False
    await write(disk, identity)
    return True


def _check_matches(identity: Identity, cluster: str | None, node: NodeId | None, voters: Sequence[int] | None) -> None:
    """Raise ConfigError unless the identity has this cluster name, node and voters. None matches anything."""
    if cluster is not None and identity.cluster != cluster:
        hint = "fix the cluster name or use another directory"
        raise ConfigError(f"the data directory belongs to cluster {identity.cluster!r}, not {cluster!r}: {hint}")
    if node is not None and identity.node != node:
        raise ConfigError(
            f"the data directory belongs to node {identity.node}, not {node}: fix the node id or use another directory"
        )
    if voters is not None and identity.voters and list(identity.voters) != list(voters):
        theirs, ours = (", ".join(str(voter) for voter in some) for some in (identity.voters, voters))
        raise ConfigError(
            f"the data directory belongs to a cluster with the voters {theirs}; the configuration names {ours}: "
            "the voters of a cluster cannot change by configuration. Restore the original ones, and use `loggos members`"
        )


def _check_engine(identity: Identity, consensus: str | None) -> None:
    stored = identity.consensus
    if consensus not in (None, stored):
        raise ConfigError(
            f"the data directory has the consensus engine {stored}, not {consensus}: "
            f'set consensus = "{stored}" (--consensus {stored}). {HOW_TO_SWITCH}'
        )


def decode(data: bytes) -> Identity:
    """Decode the contents of `identity.json`. Raises DamageError if they are corrupt, and ConfigError for a newer format."""
    if not _has_valid_checksum(data):
        raise DamageError(PATH, 0, "wrong checksum")
    try:
        version = msgspec.json.decode(data, type=_Version).format
        if version > FORMAT_VERSION:
            raise ConfigError(f"{PATH} has format {version}, newer than {FORMAT_VERSION}: upgrade Loggos")
        identity = msgspec.json.decode(data, type=Identity)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise DamageError(PATH, 0, f"the file cannot be read ({error})") from error
    return identity


async def write(disk: Disk, identity: Identity) -> None:
    """Write the identity file atomically and durably."""
    if _TEMPORARY in await disk.list(""):
        await disk.remove(_TEMPORARY)
    await file_io.write_new(disk, _TEMPORARY, encode(identity) + b"\n")
    await disk.rename(_TEMPORARY, PATH)
    await disk.sync_dir("")


async def has_data(disk: Disk) -> bool:
    """Return whether journal/ or snapshots/ contains a file."""
    names = await disk.list("")
    for directory in (journal.DIRECTORY, snapshots.DIRECTORY):
        if directory in names and await disk.list(directory):
            return True
    return False


async def quarantine_damaged(disk: Disk, identity: Identity) -> str:
    """Move a corrupt journal and its snapshots durably to a directory `damaged-N/`, and return that directory's name.

    `identity.json` first records that the node has lost its data, so that the node does not vote until it has rejoined.

    It is safe to repeat after a crash. Nothing is overwritten, except an identity file that could not be read.
    """
    if not identity.is_lost:
        await write(disk, msgspec.structs.replace(identity, is_lost=True))
    target = await unused_name(disk, DAMAGED)
    await disk.make_directory(target)
    await disk.sync_dir("")
    for directory in (journal.DIRECTORY, snapshots.DIRECTORY):
        await _move_files(disk, directory, f"{target}/{directory}")
    return target


async def quarantine_directories(disk: Disk) -> list[str]:
    """Return the `damaged-N` directories, to which corrupt journals and snapshots were moved, newest first."""
    numbers = [name.removeprefix(f"{DAMAGED}-") for name in await disk.list("") if name.startswith(f"{DAMAGED}-")]
    return [f"{DAMAGED}-{number}" for number in sorted([int(number) for number in numbers if number.isdecimal()], reverse=True)]


async def unused_name(disk: Disk, what: str) -> str:
    """Return the first name of the form `<what>-N` that does not exist in the data directory."""
    names = await disk.list("")
    number = 1
    while f"{what}-{number}" in names:
        number += 1
    return f"{what}-{number}"


async def _move_files(disk: Disk, source: str, target: str) -> None:
    await disk.make_directory(target)
    await disk.sync_dir(target.rpartition("/")[0])
    names = await disk.list(source)
    for name in names:
        await disk.rename(f"{source}/{name}", f"{target}/{name}")
    if names:
        await disk.sync_dir(target)
        await disk.sync_dir(source)
