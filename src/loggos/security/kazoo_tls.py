"""Connects a kazoo client to a secured cluster as the user of a profile.

kazoo's own TLS options are not used: they need the CA in a file, trust the system's CAs too, and load those for every connection.
"""

from __future__ import annotations

import ssl
from typing import Any

from kazoo.handlers.threading import SequentialThreadingHandler

from loggos.security.profile import Profile


class TlsHandler(SequentialThreadingHandler):  # type: ignore[misc]  # kazoo is untyped
    """kazoo's threading handler, with TLS on every connection. `last_error` is why the latest handshake failed, if it did."""

    def __init__(self, context: ssl.SSLContext) -> None:
        super().__init__()
        self._context = context
        self.last_error: OSError | None = None

    def create_connection(self, address: tuple[str, int], timeout: float | None = None, **options: Any) -> ssl.SSLSocket:
        plain = super().create_connection(address, timeout=timeout)
        plain.settimeout(timeout)
        self.last_error = None
        try:
            return self._context.wrap_socket(plain, server_hostname=options.get("hostname") or address[0])
        except OSError as error:
            self.last_error = error
            raise


def kazoo_options(profile: Profile) -> dict[str, Any]:
    """Return the arguments with which a `KazooClient` uses TLS and signs in as the profile's user."""
    return {"handler": TlsHandler(profile.ssl_context()), "auth_data": [("digest", f"{profile.user}:{profile.secret}")]}
