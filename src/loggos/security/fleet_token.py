"""The token with which a node's own user submits tasks to a cluster that has no users (safety rule F11).

An agent writes a fresh token at each start, into a file that only its user can read, and tells every client where that file is.
A client cannot trust that path, since any local process may have answered. So the file also names the address at which its agent
listens, and the token is sent to no other.
"""

from __future__ import annotations

import os
import re
import secrets
import stat
from pathlib import Path
from typing import Final

from loggos.security.private_files import write_private

TOKEN_FILE: Final = "api-token"
_CONTENTS: Final = re.compile(rb"loggos fleet token for (\S+) ([0-9a-f]{64})\n")
_FILE_BYTES_MAX: Final = 256  # an address and a token


def create_token(directory: Path, address: str) -> str:
    """Write a token for the agent that listens at `address`, and return it as an Authorization header. Raises OSError."""
    token = secrets.token_hex(32)
    write_private(directory / TOKEN_FILE, f"loggos fleet token for {address} {token}\n".encode())
    return f"Bearer {token}"


def read_token(path: str, address: str) -> str:
    """Return the Authorization header for the agent at `address`, or "" unless `path` is a readable token file for it."""
    if os.path.basename(path) != TOKEN_FILE:
        return ""
    try:
        if not stat.S_ISREG(os.lstat(path).st_mode):
            return ""
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            found = _CONTENTS.fullmatch(file.read(_FILE_BYTES_MAX) or b"")
    except (OSError, ValueError):
        return ""
    return f"Bearer {found[2].decode()}" if found and found[1] == address.encode() else ""
