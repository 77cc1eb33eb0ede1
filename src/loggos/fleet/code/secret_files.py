"""Recognises the files of secrets that an upload holds back: by name, by content, or because a command has read secrets from one.

Source code is never judged by its content, since a program that lacks one of its modules cannot run.
"""

from __future__ import annotations

import hashlib
import os
import re
from contextlib import suppress
from fnmatch import translate
from pathlib import Path
from typing import Final

# fmt: off
SECRET_NAMES: Final = (
    ".env", ".env.*", ".env-*", ".env_*", "*.env", "*.env.bak", "*.env.local", ".envrc", ".envs", ".dev.vars",
    "env.prod", "env.production", "env.staging", "env.local",
    ".secret", ".secrets", ".secrets.*", "*.secret", "*.secrets", "secrets.toml", "secrets.json", "secrets.yaml", "secrets.yml",
    "passphrase", "*[-_.]passphrase", "passphrase.txt", "*[-_.]passphrase.txt",
    "*.profile", "authorities.json", "job.key", "master.key",
    "id_rsa", "id_dsa", "id_ecdsa", "id_ed25519", "*.p12", "*.pfx", "*.ppk",
    "client_secret*.json", "kubeconfig", "*.kubeconfig", "rclone.conf", "*.tfstate", "*.tfstate.backup", "*.tfvars",
    # These are at risk because a job's script may be in the user's home folder.
    ".ssh", ".gnupg", ".aws", ".azure", ".kube", ".netrc", ".pypirc", ".pgpass", ".my.cnf", ".git-credentials", ".*_history",
    ".s3cfg", ".boto", ".vault-token",
)
# The suffixes of the files whose content is examined.
_EXAMINED: Final = frozenset((
    "", ".pem", ".key", ".crt", ".p8", ".asc", ".txt", ".csv", ".json", ".toml", ".yaml", ".yml", ".ini", ".cfg", ".conf", ".bak",
    ".old", ".prod", ".production",
))
# fmt: on
_SECRET_NAME: Final = re.compile("|".join(map(translate, SECRET_NAMES)), re.IGNORECASE)
_SECRET_PATHS: Final = (".config/gcloud", ".docker/config.json")
_TEMPLATE: Final = re.compile(r"(?i)(^|[-_.])(example|sample|template|tmpl|dist)([-_.]|$)")
_EXAMINED_BYTES_MAX: Final = 64 << 10  # more than any file of keys
_SECRET_CONTENT: Final = re.compile(
    rb"""(?mx)
    -----BEGIN\ [A-Z ]*PRIVATE\ KEY(\ BLOCK)?-----(\s|\\n)+([A-Za-z0-9+/]{20}|Proc-Type:|Version:|Comment:)  # also within JSON
    | ^AGE-SECRET-KEY-1
    | ^(?i:aws_secret_access_key)\ *=\ *[A-Za-z0-9+/]{40}\s*$
    | ^(\xef\xbb\xbf)?(User\ name,)?Access\ key\ ID,Secret\ access\ key  # as AWS's console saves a key
    | "type":\ *"authorized_user"  # a user's login to Google Cloud
    | ^//\S+:_(authToken|password)=[^$\s]  # in .npmrc, unless it refers to a variable
    """
)
_PROFILE_KEYS: Final = tuple(re.compile(rb"(?m)^%b *= *\S" % key) for key in (b"cluster", b"user", b"secret", b"ca"))


class SecretFiles:
    """Judges the paths of one upload."""

    def __init__(self) -> None:
        self._remembered: set[str] = set()
        with suppress(OSError, RuntimeError):  # No command has read a file yet, or the user has no home folder.
            self._remembered = set(os.listdir(_records()))

    def holds_secrets(self, path: Path, *, is_regular: bool) -> bool:
        """Return whether a file or folder is for secrets. Its path must be absolute, and lead through no link."""
        if self._remembered and _record_name(path) in self._remembered:
            return True
        has_secret_name = bool(_SECRET_NAME.match(path.name)) or any(map(path.match, _SECRET_PATHS))
        if has_secret_name and not _TEMPLATE.search(path.name) and not _is_package(path):
            return True
        return is_regular and (has_secret_name or path.suffix.lower() in _EXAMINED) and _has_secret_content(path)


def remember_secret_file(file: Path | None) -> None:
    """Record that secrets were read from a file, so that this user's uploads hold it back. None stands for standard input."""
    with suppress(OSError, RuntimeError):
        path = (file or Path("/dev/stdin")).resolve()
        if path.is_file():  # and not a pipe or a terminal
            hold_back(path)


def hold_back(path: Path) -> None:
    """Have this user's uploads leave out a file or folder.

    The record is an empty file that is named by a digest of the path. Without a state folder, nothing is recorded.
    """
    with suppress(OSError, RuntimeError):
        _records().mkdir(mode=0o700, parents=True, exist_ok=True)
        (_records() / _record_name(path.resolve())).touch()


def _records() -> Path:
    return Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local/state", "loggos", "secret-files")


def _record_name(path: Path) -> str:
    return hashlib.sha256(os.fsencode(path)).hexdigest()


def _is_package(path: Path) -> bool:
    """Return whether this is a folder of code that happens to have such a name as `passphrase`."""
    return not path.name.startswith(".") and not path.match(".config/gcloud") and path.is_dir()


def _has_secret_content(path: Path) -> bool:
    try:
        with path.open("rb") as file:
            content = file.read(_EXAMINED_BYTES_MAX + 1)
    except OSError:  # Packing the file reports that.
        return False
    if len(content) > _EXAMINED_BYTES_MAX:
        return False
    return bool(_SECRET_CONTENT.search(content)) or all(key.search(content) for key in _PROFILE_KEYS)
