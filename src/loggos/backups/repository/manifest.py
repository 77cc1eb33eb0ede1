"""The manifest: the file that lists everything in one backup. It is written last, so a backup without one does not exist.

docs/reference/backups.md describes the format. The keys are stored, so they must not change.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from loggos.backups.messages import BackupError, PassphraseError
from loggos.backups.repository.omissions import left_out
from loggos.backups.repository.outcome import Outcome
from loggos.base.engine_names import PAXOS
from loggos.protocols.succession import Origin

if TYPE_CHECKING:
    from loggos.backups.repository.encryption import Key, Keyring

FORMAT: Final = 1
ENCRYPTED_FORMAT: Final = 2
Sha256 = Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{64}\Z")]


class Piece(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A reference, in a backup's manifest, to a few megabytes of its data.

    `sha256` names their file. It is their SHA-256, or their HMAC-SHA-256 in an encrypted backup.
    """

    sha256: Sha256
    size: int


class BatchPiece(Piece, frozen=True, array_like=True, gc=False):
    """A reference, in a backup's manifest, to the stored Kafka record batches from offset `start` up to `end`.

    `epoch` is the leader epoch of the last of those batches.
    """

    start: int
    end: int
    epoch: int


class PartitionEntry(msgspec.Struct, frozen=True):
    """The entry in a backup's manifest for one Kafka partition, with its records from offset `start` up to `end`.

    `topic` is the topic's id, and `name` its name. `version` is 0 if no record was compacted away, and otherwise identifies the
    compacted segments that were copied.
    """

    topic: bytes
    number: int
    name: str
    start: int
    end: int
    version: int
    pieces: list[BatchPiece]


class BlockEntry(msgspec.Struct, frozen=True):
    """The entry in a backup's manifest for one block of the file system: its id, and references to its stored bytes."""

    id: int
    pieces: list[Piece]


class Manifest(msgspec.Struct, frozen=True):
    """The table of contents of one backup, which refers to all of its data.

    The backup shows the cluster named `cluster` as of the log entry `index`, which was written at `wall_ms`. `release` is the
    version of Loggos that took it. `state` refers to a snapshot of all replicated state machines. `is_secured` means that the
    cluster had TLS and users, and `is_enforced` that it admitted no client without them.
    """

    name: str
    cluster: str
    release: str
    index: int
    wall_ms: int
    is_secured: bool
    state: list[Piece]
    partitions: list[PartitionEntry]
    blocks: list[BlockEntry]
    is_enforced: bool = False
    consensus: str = PAXOS  # only the default for a restore: the contents suit either engine
    sealing_keys: list[bytes] = []  # of the fleet's secrets; only in an encrypted backup
    unsaved: dict[str, str] = {}  # a warning for each workload whose database or volumes could not be saved, by its name
    # By these, a restore recognises the cluster if it still runs. `nodes` are the addresses for ZooKeeper clients.
    cluster_id: int = 0
    nodes: tuple[str, ...] = ()
    origin: Origin = Origin()
    # Why it lacks a volume or a part of one, by the volume's name. None if a release before 0.25.0 took it.
    omitted_volumes: dict[str, str] | None = None

    def pieces(self) -> Iterator[Piece]:
        """Yield a reference (SHA-256 and size) to each stored piece of the backup's metadata snapshot, partitions and blocks."""
        yield from self.state
        for partition in self.partitions:
            yield from partition.pieces
        for block in self.blocks:
            yield from block.pieces

    @property
    def size(self) -> int:
        """The bytes of data in the backup, including those that it shares with other backups."""
        return sum(piece.size for piece in self.pieces())

    @property
    def outcome(self) -> Outcome:
        """Whether the backup is complete, and what it lacks."""
        return Outcome(self.name, self.size, tuple(self.unsaved.values()), left_out(self))


class _File(msgspec.Struct, frozen=True):
    format: int
    sha256: str
    manifest: msgspec.Raw


def manifest_path(name: str) -> str:
    """Return the path within a repository of the named backup's manifest."""
    return f"backups/{name}.json"


def encode_manifest(manifest: Manifest, key: Key | None = None) -> bytes:
    """Return the contents of a manifest's file: JSON with the format number, the manifest, and its checksum.

    With `key`, the manifest is encrypted. The checksum then tells damage from a wrong passphrase.
    """
    body = msgspec.json.encode(manifest)
    if key is not None:
        return _wrap(ENCRYPTED_FORMAT, msgspec.json.encode(key.encrypt(manifest_path(manifest.name), body)))
    assert not manifest.sealing_keys, "keys are never stored in plain text"
    return _wrap(FORMAT, body)


def _wrap(format: int, body: bytes) -> bytes:
    return msgspec.json.encode(_File(format, hashlib.sha256(body).hexdigest(), msgspec.Raw(body))) + b"\n"


def _unwrap(data: bytes, name: str) -> tuple[bytes, bool]:
    """Return the manifest in a file, and whether it is encrypted."""
    try:
        file = msgspec.json.decode(data, type=_File)
        if file.format > ENCRYPTED_FORMAT:
            raise BackupError(f"backup {name} has format {file.format}, newer than {ENCRYPTED_FORMAT}: upgrade Loggos")
        body = bytes(file.manifest)
        if file.format == FORMAT and body.startswith(b"{") and hashlib.sha256(body).hexdigest() == file.sha256:
            return body, False
        if data == _wrap(ENCRYPTED_FORMAT, body):
            return msgspec.json.decode(body, type=bytes), True
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BackupError(f"the manifest of backup {name} is damaged: {error}") from None
    raise BackupError(f"the manifest of backup {name} is damaged: it fails its checksum")


def encrypted_body(data: bytes, name: str) -> bytes | None:
    """Return the encrypted part of a manifest's file, or None if it is plain. Raises BackupError if it is damaged."""
    body, is_encrypted = _unwrap(data, name)
    return body if is_encrypted else None


def _plain_body(data: bytes, name: str, keyring: Keyring | None) -> bytes:
    body, is_encrypted = _unwrap(data, name)
    if keyring is None:
        if is_encrypted:
            raise PassphraseError.missing(f"backup {name}")
        return body
    if not is_encrypted:
        raise PassphraseError.needless(f"backup {name}")
    if keyring.find(body) is None:
        raise PassphraseError.wrong(f"backup {name}")
    plain = keyring.decrypt(manifest_path(name), body)
    if plain is None:
        raise BackupError(f"the manifest of backup {name} fails its authentication: it was changed or renamed")
    return plain


def decode_manifest(data: bytes, name: str, keyring: Keyring | None = None) -> Manifest:
    """Decode the manifest file of the named backup.

    Raises BackupError if it is damaged or has a newer format, and PassphraseError unless `keyring` suits it.
    """
    try:
        manifest = msgspec.json.decode(_plain_body(data, name, keyring), type=Manifest)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise BackupError(f"the manifest of backup {name} is damaged: {error}") from None
    if manifest.name != name:
        raise BackupError(f"the manifest of backup {name} is that of {manifest.name}: restore its file name")
    return manifest
