"""A profile: the file that gives a client the addresses of a secured cluster, its CA, and a user's name and secret.

    cluster = ["10.0.0.1:2181", "10.0.0.2:2181"]    # ZooKeeper addresses
    consoles = ["10.0.0.1:8080", "10.0.0.2:8080"]   # addresses of the admin API
    user = "alice"
    secret = "…"
    ca = "-----BEGIN CERTIFICATE-----…"
"""

from __future__ import annotations

import json
import os
import ssl
import tomllib
from pathlib import Path
from typing import Final

import msgspec

from loggos.base.errors import ConfigError, InputError
from loggos.lib.tabular.text import decode_text
from loggos.security.private_files import write_private
from loggos.security.tls_contexts import client_context

PROFILE_VARIABLE: Final = "LOGGOS_PROFILE"
PROFILE_BYTES_MAX: Final = 1 << 20
_HINT: Final = "`loggos user add` writes a profile"


class Profile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A client's settings for a secured cluster: the addresses, a user's name and secret, and the trusted CAs (`ca`) as PEM."""

    cluster: tuple[str, ...]
    consoles: tuple[str, ...]
    user: str
    secret: str
    ca: str

    def __repr__(self) -> str:
        return f"Profile(user={self.user!r}, cluster={self.cluster!r})"

    def ssl_context(self) -> ssl.SSLContext:
        """Return a client context that trusts only the profile's CAs, and checks host names."""
        return client_context(self.ca)

    def save(self, path: Path | str) -> None:
        """Write the profile to a file that only its owner can read. Raises ConfigError if that fails."""
        fields = msgspec.structs.asdict(self)
        lines = [f"{key} = {json.dumps(value)}\n" for key, value in fields.items() if key != "ca"]
        try:
            write_private(Path(path), "".join([*lines, f'ca = """\n{self.ca}"""\n']).encode())
        except OSError as error:
            raise ConfigError(f"cannot write the profile {path}: {error.strerror}: choose another path") from None


def load_profile(path: Path | str) -> Profile:
    """Read a profile file. Raises ConfigError with the cause, which never quotes the file's contents."""
    try:
        with open(Path(path).expanduser(), "rb") as file:
            data = file.read(PROFILE_BYTES_MAX + 1)
        if len(data) > PROFILE_BYTES_MAX:
            raise ConfigError(f"{path} is too large to be a profile: {_HINT}")
        profile = msgspec.convert(tomllib.loads(decode_text(data, str(path))), Profile)
        profile.ssl_context()
    except (ssl.SSLError, TypeError):
        raise ConfigError(f"the key ca in the profile {path} holds no valid PEM certificate: {_HINT}") from None
    except OSError as error:
        raise ConfigError(f"cannot read the profile {path}: {error.strerror}: check the path and its permissions") from None
    except (InputError, ValueError, RecursionError, msgspec.ValidationError) as error:
        raise ConfigError(f"{path} is not a valid profile: {error}: {_HINT}") from None
    return profile


def find_profile(profile: Profile | Path | str | None = None) -> Profile | None:
    """Return the client settings for a secured cluster: `profile` itself, or those in the file at the path `profile`.

    Without an argument, read the file that $LOGGOS_PROFILE names, or return None if that is not set.
    """
    if isinstance(profile, Profile):
        return profile
    path = profile or os.environ.get(PROFILE_VARIABLE)
    return load_profile(path) if path else None
