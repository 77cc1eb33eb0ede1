"""A TLS client for a server that is asked often, and closes each connection, as Patroni does.

A handshake costs both sides several times the CPU of such a request. A resumed session of TLS 1.2 needs neither a key exchange
nor a signature (RFC 5077). TLS 1.3 saves little by resuming, because OpenSSL still exchanges keys (`psk_dhe_ke` in RFC 8446).
"""

from __future__ import annotations

import ssl
from typing import Any


class ResumingContext(ssl.SSLContext):
    """The context of one server. After `remember`, its connections offer that session, whatever library opens them."""

    session: ssl.SSLSession | None = None

    def wrap_socket(self, *arguments: Any, **options: Any) -> ssl.SSLSocket:
        return super().wrap_socket(*arguments, **options | {"session": self.session})

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        return super().wrap_bio(*arguments, **options | {"session": self.session})

    def remember(self, connection: ssl.SSLSocket | ssl.SSLObject) -> None:
        """Keep the session of a connection whose handshake is complete."""
        if not connection.session_reused:
            self.session = connection.session


def resuming_context() -> ResumingContext:
    """Return a context that verifies the server's certificate, but not its name. It has no CA yet."""
    context = ResumingContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    return context
