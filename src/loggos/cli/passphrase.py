"""The options by which commands get the passphrase of encrypted backups. It is never an argument, which `ps` would show."""

from __future__ import annotations

import codecs
import getpass
import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

from typer import Option

from loggos.base.errors import ConfigError

if TYPE_CHECKING:
    from loggos.backups.repository.repository import Repository

PASSPHRASE_VARIABLE: Final = "LOGGOS_BACKUP_PASSPHRASE"
_FILE_BYTES_MAX: Final = 4096

EncryptOption = Annotated[bool, Option("--encrypt", help="Encrypt under a passphrase, and ask for one if none is given")]
PassphraseFileOption = Annotated[
    Path | None,
    Option(
        "--passphrase-file",
        metavar="FILE",
        help=f"File with the backups' passphrase, or - for standard input [default: ${PASSPHRASE_VARIABLE}]",
    ),
]


def read_passphrase(file: Path | None, *, encrypt: bool = False) -> str | None:
    """Return the passphrase from `file` or the environment. Without one, return None, or with `encrypt` ask for it twice.

    Raises ConfigError if it is empty, so that a script with an unset variable does not back up in plain text.
    """
    if file is not None:
        return _one_line(_read_text(file), "standard input" if str(file) == "-" else str(file))
    if PASSPHRASE_VARIABLE in os.environ:
        return _one_line(os.environ[PASSPHRASE_VARIABLE], PASSPHRASE_VARIABLE)
    if not encrypt:
        return None
    passphrase = _ask("Passphrase: ", "--encrypt needs a passphrase")
    if _ask("Repeat it: ", "--encrypt needs a passphrase") != passphrase:
        raise ConfigError("the two passphrases differ: run the command again")
    return passphrase


def open_repository(url: str, file: Path | None, *, encrypt: bool = False) -> Repository:
    """Return the repository at `url`, and ask for its passphrase if it needs one. Raises ConfigError and BackupError."""
    from loggos.backups.repository.repository import Repository
    from loggos.backups.repository.repository_keys import is_encrypted

    repository = Repository(url, passphrase=read_passphrase(file))
    if not repository.has_passphrase:
        if is_encrypted(repository):
            repository.use_passphrase(_ask("Passphrase: ", f"the repository {repository.location} needs its passphrase"))
        elif encrypt:
            repository.use_passphrase(read_passphrase(None, encrypt=True))
    if repository.has_passphrase:
        repository.check_passphrase()
    return repository


def schedule_passphrase(url: str, file: Path | None, *, encrypt: bool) -> str | None:
    """Like `read_passphrase`, but a terminal is also asked if the repository at `url` is encrypted."""
    from loggos.backups.repository.repository import Repository
    from loggos.backups.repository.repository_keys import is_encrypted
    from loggos.backups.stores.store import StoreError

    passphrase = read_passphrase(file, encrypt=encrypt)
    if passphrase is None and sys.stdin is not None and sys.stdin.isatty():
        with suppress(StoreError):  # perhaps only the nodes reach the store, and they check it in any case
            if is_encrypted(Repository(url)):
                return _ask("Passphrase: ", "the repository needs its passphrase")
    return passphrase


def _ask(prompt: str, why: str) -> str:
    if sys.stdin is None or not sys.stdin.isatty():
        raise ConfigError(f"{why}: give it with --passphrase-file or {PASSPHRASE_VARIABLE}")
    try:
        return _one_line(getpass.getpass(prompt), "the input")
    except (EOFError, UnicodeError):
        raise ConfigError("cannot read a passphrase from the terminal: give it with --passphrase-file") from None


def _read_text(file: Path) -> str:
    """Return the text of a file in UTF-8, or in UTF-16 with a byte order mark, which PowerShell writes."""
    try:
        with open(0, "rb", closefd=False) if str(file) == "-" else file.open("rb") as stream:
            data = stream.read(_FILE_BYTES_MAX + 1)
        if len(data) > _FILE_BYTES_MAX:
            raise ConfigError(f"{file} has more than {_FILE_BYTES_MAX} bytes: name a file with only the passphrase")
        return data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8")
    except OSError as error:
        raise ConfigError(f"cannot read the passphrase from {file}: {error.strerror}: check --passphrase-file") from None
    except UnicodeError:
        raise ConfigError(f"the passphrase in {file} is not text: save it as UTF-8") from None


def _one_line(text: str, source: str) -> str:
    """Return a passphrase without what editors and shells put around it, so that it is the same from every source."""
    passphrase = text.removeprefix("\ufeff").strip()
    if not passphrase:
        raise ConfigError(f"the passphrase in {source} is empty: give one, such as the output of `openssl rand -hex 16`")
    if len(passphrase.splitlines()) > 1:
        raise ConfigError(f"the passphrase in {source} has several lines: put it on one")
    if any(character == "\0" or "\ud800" <= character <= "\udfff" for character in passphrase):
        raise ConfigError(f"the passphrase in {source} is not text: save it as UTF-8")
    return passphrase
