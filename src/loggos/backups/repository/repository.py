"""The folder or fsspec URL that holds the backups of one cluster.

backups/NAME.json      the manifest of one backup
objects/AB/SHA256      a piece of data, which any number of backups may share; AB are the first two digits of its name
keys/ID                exists if the repository is encrypted (repository_keys.py)
verified/NAME          exists if a schedule or a prune has read that backup, and found it intact
replaced/NAME          exists if a schedule has repeated that backup to repair damage, so that a prune counts only the repair
pruned/NAME            exists if a prune has deleted the backups before that one, which thus are not lost
lines/NAME.LINE        exists if a restored cluster has taken that backup (lines.py)
locks/KIND-TIME-ID     exists while a backup or a prune runs; it is empty, so that a prune works on a full disk
wal/                   the WAL that follows the backups. tail.py describes it, and the interim backups
files/                 the changes of files that follow the backups (file_tail.py)
"""

from __future__ import annotations

import hashlib
import re
import time
from collections.abc import Callable, Iterable, Iterator
from posixpath import basename
from typing import Final, Literal

from loggos.backups.messages import BackupError
from loggos.backups.repository import repository_keys
from loggos.backups.repository.encryption import OVERHEAD_BYTES, Key, Keyring
from loggos.backups.repository.lines import FOLDER as LINES_FOLDER
from loggos.backups.repository.lines import Entry, Lines, parse_entries
from loggos.backups.repository.manifest import Manifest, Piece, decode_manifest, encode_manifest, manifest_path
from loggos.backups.repository.tail import is_interim
from loggos.backups.stores.store import Store
from loggos.backups.stores.store_connection import Options
from loggos.backups.stores.transfers import in_order
from loggos.protocols.succession import Line

_MANIFEST: Final = re.compile(r"(\d{8}T\d{6}\.\d{3}Z-[0-9a-f]{8})\.json")
_OBJECT: Final = re.compile(r"objects/([0-9a-f]{2})/\1[0-9a-f]{62}")
_UNFINISHED_OBJECT: Final = re.compile(r"objects/([0-9a-f]{2})/\.\1[0-9a-f]{62}\.\w+")  # left by an interrupted write
_DIGEST_BYTES: Final = 32

Mark = Literal["verified", "replaced", "pruned"]


class Repository(Store):
    """The manifests and objects in a store. Its methods raise StoreError if the store fails, and BackupError for damage.

    `clock` returns the time in seconds since 1970. With `passphrase`, it reads and writes only encrypted backups.
    """

    def __init__(
        self, url: str, clock: Callable[[], float] = time.time, *, options: Options | None = None, passphrase: str | None = None
    ) -> None:
        super().__init__(url, options=options)
        self.clock = clock
        self.presumed: list[Entry] = []  # signs of life that this reader has found, but has not recorded in the store
        self.use_passphrase(passphrase)

    # --- encryption -------------------------------------------------------------------------------------------------------------

    def use_passphrase(self, passphrase: str | None) -> None:
        """Replace the passphrase that was given to the constructor."""
        if passphrase == "":
            raise BackupError("the passphrase of the backups is empty: give another one")
        self._keyring = None if passphrase is None else Keyring(passphrase)
        self._key: Key | None = None

    @property
    def has_passphrase(self) -> bool:
        """Whether everything that is written is encrypted."""
        return self._keyring is not None

    def check_passphrase(self) -> None:
        """Raise PassphraseError if the passphrase is wrong, missing or needless. Anything suits an empty repository."""
        repository_keys.check_passphrase(self, self._keyring)

    def prepare_to_write(self) -> None:
        """Like `check_passphrase`, but a passphrase also becomes that of an empty repository."""
        if self._key_for_writing() is None:
            self.check_passphrase()

    @property
    def key_id(self) -> bytes:
        """The public id of the key with which it writes, or nothing if it is not encrypted."""
        key = self._key_for_writing()
        return key.id if key else b""

    def use_key(self, key_id: bytes) -> None:
        """Write with the `key_id` that this passphrase has had in this store, which spares the requests that find it."""
        if self._keyring is not None:
            self._key = self._keyring.find(key_id)

    def _key_for_writing(self) -> Key | None:
        if self._key is None and self._keyring is not None:
            self._key = repository_keys.key_for_writing(self, self._keyring)
        return self._key

    # --- manifests --------------------------------------------------------------------------------------------------------------

    def names(self) -> list[str]:
        """Return the names of the backups, the oldest first, without the interim ones."""
        return [name for name in self.all_names() if not is_interim(name)]

    def all_names(self) -> list[str]:
        """Return the names of the backups, the oldest first, without those of a copy that its original has displaced."""
        lines = self.lines()
        return sorted(set(lines.stored) - lines.displaced())

    def stored_names(self) -> list[str]:
        """Return the names of all backups, the oldest first, including the interim and the displaced ones."""
        return sorted(match[1] for file in self.entries("backups") if (match := _MANIFEST.fullmatch(file)))

    def lines(self) -> Lines:
        """Return which cluster has taken each backup."""
        stored = self.stored_names()  # listed first, because a backup's line is recorded before its manifest is written
        return Lines(stored, [*parse_entries(self.entries(LINES_FOLDER)), *self.presumed])

    def record(self, entry: Entry) -> None:
        """Store the line of a backup, or a cluster's sign of life."""
        self.write(entry.path, b"")

    def existing_names(self) -> list[str]:
        """Return the names of the backups, the oldest first. Raises BackupError if there is none."""
        names = self.names()
        if not names:
            raise BackupError(f"there is no complete backup in {self.location}: check the URL")
        return names

    def manifest(self, name: str = "") -> Manifest:
        """Return the manifest of the named backup, or of the newest one. Raises BackupError if it is missing or damaged."""
        names = self.stored_names() if name else []
        if name not in names and not is_interim(name):
            names = self.existing_names()
        name = name or names[-1]
        data = self.read(manifest_path(name)) if name in names else None
        if data is None:
            raise BackupError(f"backup {name} does not exist. List what exists with `loggos backup ls {self.location}`")
        return decode_manifest(data, name, self._keyring)

    def write_manifest(self, manifest: Manifest) -> None:
        """Write the manifest that completes a backup."""
        self.prepare_to_write()  # an encrypted backup may have begun since a plain one did
        if manifest.origin.line != Line():
            self.record(Entry(manifest.name, manifest.origin.line))
        if is_interim(manifest.name):
            self.write(f"replaced/{manifest.name}", b"")
        self.write(manifest_path(manifest.name), encode_manifest(manifest, self._key_for_writing()))

    def mark(self, mark: Mark, name: str) -> None:
        """Record a fact about a backup in the store, where schedules and prunes that do not know each other find it."""
        if name not in self.marked(mark):
            self.write(f"{mark}/{name}", b"")

    def marked(self, mark: Mark) -> set[str]:
        """Return the names that have this mark, also of backups that are gone."""
        return {name for name in self.entries(mark) if _MANIFEST.fullmatch(f"{name}.json") and not is_interim(name)}

    def lost(self, expected: Iterable[str]) -> list[str]:
        """Return those of these backups that are gone although no prune has deleted them, the oldest first."""
        missing = set(expected).difference(self.stored_names())
        first_kept = max(self.marked("pruned"), default="")
        return sorted(name for name in missing if name >= first_kept)

    # --- objects ----------------------------------------------------------------------------------------------------------------

    def object_sizes(self) -> dict[str, int]:
        """Return the size in bytes of the data in every object, keyed by the hash that names it."""
        overhead = OVERHEAD_BYTES if self.has_passphrase else 0
        return {basename(path): size - overhead for path, size in self.sizes("objects").items() if _OBJECT.fullmatch(path)}

    def unfinished_objects(self) -> list[str]:
        """Return the paths of the temporary files that interrupted backups have left."""
        return [path for path in self.sizes("objects") if _UNFINISHED_OBJECT.fullmatch(path)]

    def piece_of(self, data: bytes) -> Piece:
        """Return the reference under which this data is stored."""
        key = self._key_for_writing()
        return Piece(key.name_of(data) if key else hashlib.sha256(data).hexdigest(), len(data))

    def write_piece(self, piece: Piece, data: bytes) -> None:
        """Store the data for which `piece_of` has returned `piece`."""
        path = object_path(piece.sha256)
        key = self._key_for_writing()
        self.write(path, key.encrypt(path, data) if key else data)

    def read_pieces(self, pieces: Iterable[Piece]) -> Iterator[bytes]:
        """Yield the data of each piece in order, and read the next few meanwhile. Raises like `read_piece`."""
        return in_order(self.read_piece, pieces, lambda piece: piece.size)

    def read_piece(self, piece: Piece) -> bytes:
        """Return the backup data that is stored under the SHA-256 in `piece`. Raises BackupError if it is missing or corrupt."""
        path = object_path(piece.sha256)
        data = self.read(path)
        if data is None:
            raise BackupError(f"{path} is missing")
        if self._keyring is not None:
            data = self._keyring.decrypt(path, data)
        elif hashlib.sha256(data).hexdigest() != piece.sha256:
            data = None
        if data is None or len(data) != piece.size:
            raise BackupError(f"{path} fails its checksum")
        return data

    # --- other files ------------------------------------------------------------------------------------------------------------

    def write_checked(self, path: str, data: bytes) -> None:
        """Store a file that is no object: encrypted, or else after the SHA-256 of its path and its data."""
        key = self._key_for_writing()
        self.write(path, key.encrypt(path, data) if key else _digest(path, data) + data)

    def read_checked(self, path: str) -> bytes:
        """Return what `write_checked` has stored. Raises BackupError if it is missing or corrupt."""
        for _ in range(2):  # the first copy may have been damaged on its way
            if (stored := self.read(path)) is None:
                raise BackupError(f"{path} is missing")
            if self._keyring is not None:
                if (data := self._keyring.decrypt(path, stored)) is not None:
                    return data
            else:
                data = stored[_DIGEST_BYTES:]
                if stored[:_DIGEST_BYTES] == _digest(path, data):
                    return data
        raise BackupError(f"{path} fails its checksum")


def _digest(path: str, data: bytes) -> bytes:
    return hashlib.sha256(path.encode() + data).digest()


def object_path(sha256: str) -> str:
    """Return the path within a repository of the object with this SHA-256."""
    return f"objects/{sha256[:2]}/{sha256}"
