"""Decides whether a repository is encrypted, and with which key a backup writes to it.

The first encrypted backup writes the empty file keys/KEY-ID before any data. Stores cannot create a file only if it is absent, so
two first backups may each write one. With one passphrase that is harmless: each file names its key, and later backups use the
lowest. Otherwise at least one of them finds the other's key, because it lists after it has written, and fails.
Manifests name their key too, so a copy of the repository that has lost its empty files stays encrypted and readable.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from loggos.backups.messages import BackupError, PassphraseError
from loggos.backups.repository.encryption import KEY_ID_BYTES, Key, Keyring
from loggos.backups.repository.manifest import encrypted_body, manifest_path
from loggos.backups.stores.store import StoreUnavailableError

if TYPE_CHECKING:
    from loggos.backups.repository.repository import Repository

_KEY_ID: Final = re.compile(r"[0-9a-f]{64}")


def is_encrypted(repository: Repository) -> bool:
    """Return whether the repository needs a passphrase."""
    return bool(_listed_ids(repository) or _id_of_newest(repository))


def check_passphrase(repository: Repository, keyring: Keyring | None) -> Key | None:
    """Return the repository's key, or None if it has none. Raises PassphraseError unless `keyring` suits the repository."""
    where = f"the repository {repository.location}"
    listed = _listed_ids(repository)
    key = None if keyring is None else next(filter(None, map(keyring.find, listed)), None)
    if key:
        return key
    newest = _id_of_newest(repository)
    key = keyring.find(newest) if keyring is not None and newest else None
    if keyring is None:
        if listed or newest:
            raise PassphraseError.missing(where)
    elif key:
        return key
    elif listed or newest:
        raise PassphraseError.wrong(where)
    elif newest is not None:
        raise PassphraseError.needless(where)
    return None


def key_for_writing(repository: Repository, keyring: Keyring) -> Key:
    """Return the key for a backup, which is created in an empty repository. Raises PassphraseError."""
    key = check_passphrase(repository, keyring) or keyring.create()
    path = f"keys/{key.id.hex()}"
    is_added = key.id not in _listed_ids(repository)
    if is_added:
        repository.write(path, b"")
    try:
        if is_added and _id_of_newest(repository) == b"":
            raise PassphraseError.needless(f"the repository {repository.location}")
        if foreign := [each for each in _listed_ids(repository) if keyring.find(each) is None]:
            raise PassphraseError(
                f"a backup with another passphrase has begun in {repository.location}: use one passphrase for each folder. "
                f"If that backup has failed, delete keys/{foreign[0].hex()} there"
            )
    except PassphraseError:
        if is_added:
            with suppress(BackupError):
                repository.remove(path)
        raise
    return key


def _listed_ids(repository: Repository) -> list[bytes]:
    return sorted(bytes.fromhex(name) for name in repository.entries("keys") if _KEY_ID.fullmatch(name))


def _id_of_newest(repository: Repository) -> bytes | None:
    """Return the key id of the newest intact manifest, b"" if that is not encrypted, or None if there is none."""
    for name in reversed(repository.names()):
        try:
            return (encrypted_body(repository.read(manifest_path(name)) or b"", name) or b"")[:KEY_ID_BYTES]
        except StoreUnavailableError:
            raise
        except BackupError:
            continue  # an unreadable manifest must not prevent the next backup
    return None
