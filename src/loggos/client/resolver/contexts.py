"""The file with a user's contexts. A context is a name for a cluster's address, the path of a profile, or both."""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from loggos.base.errors import ConfigError


class Context(NamedTuple):
    """A cluster's addresses and the absolute path of a profile, of which one may be empty."""

    cluster: str
    profile: str


def _path() -> Path:
    return Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "loggos", "contexts.json")


def profiles_folder() -> Path:
    """Return the folder of the profiles that `loggos setup` writes."""
    return _path().with_name("profiles")


def read_contexts() -> tuple[str, dict[str, Context]]:
    """Return the name of the current context or "", and all contexts by name. Raises ConfigError."""
    if not os.path.exists(_path()):
        return "", {}
    try:
        stored = json.loads(_path().read_bytes())
        contexts = {name: Context(str(each["cluster"]), str(each["profile"])) for name, each in stored["contexts"].items()}
        if stored["current"] and not any(contexts[stored["current"]]):
            raise ValueError("the current context is empty")
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
        raise ConfigError(f"cannot read the contexts in {_path()}: {error!r}: correct or delete the file") from None
    return stored["current"], contexts


@contextmanager
def contexts_lock() -> Iterator[None]:
    """Make other writers wait, so that none loses a change between its read and its write. Readers need no lock."""
    with ExitStack() as stack:
        with suppress(OSError):  # the write reports a directory that is unusable
            _path().parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            directory = os.open(_path().parent, os.O_RDONLY)  # not the file, which a write replaces
            stack.callback(os.close, directory)
            fcntl.flock(directory, fcntl.LOCK_EX)
        yield


def write_contexts(current: str, contexts: dict[str, Context]) -> None:
    """Replace the file atomically. Raises ConfigError."""
    from loggos.security.private_files import write_private

    stored = {"current": current, "contexts": {name: each._asdict() for name, each in sorted(contexts.items())}}
    try:
        write_private(Path(os.path.realpath(_path())), json.dumps(stored, indent=2).encode() + b"\n")
    except OSError as error:
        raise ConfigError(f"cannot write {_path()}: {error.strerror}: check its permissions, or set XDG_CONFIG_HOME") from None
