"""The proxy's certificates by host name (SNI), its responses to ACME challenges, and its redirect to HTTPS.

The index of the issued certificates is checked whenever one is needed, which costs one system call. So a file that the agent has
written is in effect at once, and an idle proxy does nothing.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import Sequence
from email.utils import formatdate
from pathlib import Path
from typing import Final

import msgspec

from loggos.base.errors import ConfigError
from loggos.protocols.proxy_certificates import HTTP_PORT, HTTPS_PORT, INDEX_FILE, IssuedIndex, covering_names, host_file
from loggos.proxy.forwarding import names_plain_http
from loggos.proxy.heads import CLOSE, Request

log = logging.getLogger("loggos.proxy")

CHALLENGE_PATH: Final = b"/.well-known/acme-challenge/"  # RFC 8555, section 8.3


def server_context(certificate: Path | None = None, key: Path | None = None) -> ssl.SSLContext:
    """Return a TLS context with this chain, whose file may include the key. Raises ConfigError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.set_alpn_protocols(["h2", "http/1.1"])
    try:
        if certificate is not None:
            context.load_cert_chain(certificate, key, password="")  # never ask at a terminal
    except OSError as error:
        reason = "they are not a PEM certificate and its unencrypted key" if isinstance(error, ssl.SSLError) else error.strerror
        raise ConfigError(f"cannot use the certificate {certificate} with the key in {key or certificate}: {reason}") from None
    return context


class Certificates:
    """Chooses among the user's `own` chains and keys, and then among those issued into `directory`. Raises ConfigError.

    `context` is for the listeners. A client that names no known host gets the first of `own`, or else an alert.
    """

    def __init__(self, own: Sequence[tuple[Path, Path | None]], directory: Path | None) -> None:
        self._index_path = directory / INDEX_FILE if directory is not None and (directory / INDEX_FILE).exists() else None
        self._index = IssuedIndex()
        self._index_version: tuple[int, ...] = ()
        self._issued: dict[str, ssl.SSLContext] = {}
        self._own: dict[str, ssl.SSLContext] = {}
        for certificate, key in own:
            context = server_context(certificate, key)
            self._own = dict.fromkeys(_names_in(certificate), context) | self._own
        self._has_default = bool(own)
        self.context = server_context(*own[0]) if own else server_context()
        self.context.sni_callback = self._choose

    def find(self, host: str) -> ssl.SSLContext | None:
        """Return the context whose certificate covers a host, which is in lower case."""
        for name in covering_names(host):
            if name in self._own:
                return self._own[name]
        self._refresh()
        return self._issued.get(host) or self._issued.get(covering_names(host)[1])

    def challenge(self, host: str) -> bytes:
        """Return the key authorization of a host that is being validated, or b""."""
        self._refresh()
        return self._index.challenges.get(host, "").encode()

    def _choose(self, connection: ssl.SSLObject | ssl.SSLSocket, name: str | None, _: object) -> int | None:
        if context := self.find((name or "").lower().removesuffix(".")):
            connection.context = context
        return None if context or self._has_default else ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME

    def _refresh(self) -> None:
        if self._index_path is None:
            return
        try:
            status = self._index_path.stat()
            version = (status.st_ino, status.st_mtime_ns, status.st_size)
            if version == self._index_version:
                return
            index = msgspec.json.decode(self._index_path.read_bytes(), type=IssuedIndex)
        except (OSError, msgspec.MsgspecError) as error:
            if self._index_version:
                log.warning("keeping the known certificates: cannot read %s: %s", self._index_path, error)
            self._index_version = ()
            return
        self._issued = {host: context for host, context in self._issued.items() if host in index.certificates}
        for host, _ in index.certificates.items() - self._index.certificates.items():
            try:
                self._issued[host] = server_context(self._index_path.with_name(host_file(host)))
            except ConfigError as error:
                log.warning("the certificate of %s is not updated: %s", host, error)
                index.certificates[host] = ""  # so that the next index loads it again
        self._index = index
        self._index_version = version


def _names_in(certificate: Path) -> tuple[str, ...]:
    from loggos.security.certificates import host_names  # imported late: `cryptography` takes several MiB

    try:
        return host_names(certificate.read_bytes())
    except ValueError as error:
        raise ConfigError(f"cannot read the host names in the certificate {certificate}: {error}") from None


class HttpsGate:
    """Responds to the requests that no service gets: ACME challenges, and plain HTTP for a host that has a certificate."""

    def __init__(self, certificates: Certificates, http_port: int, https_port: int, *, redirects: bool) -> None:
        self._certificates = certificates
        self._http_port = http_port
        self._https_port = https_port
        self._redirects = redirects

    def respond(self, request: Request, is_encrypted: bool, is_trusted: bool) -> bytes | None:
        """Return a whole response, or None if the request is to be routed. A client that `is_trusted` is a balancer."""
        if request.target.startswith(CHALLENGE_PATH):
            answer = self._certificates.challenge(request.host.decode().removesuffix("."))
            if answer and request.target == CHALLENGE_PATH + answer.partition(b".")[0]:
                return whole_response(request, b"200 OK", b"Content-Type: application/octet-stream", answer)
        if is_encrypted or not self._redirects or not request.target.startswith(b"/"):
            return None
        # A balancer that does not name its client's scheme may have ended TLS, and a redirect would then loop.
        if is_trusted and not names_plain_http(request.fields.held):
            return None
        if self._certificates.find(request.host.decode().removesuffix(".")) is None:
            return None
        # A client that used port 80 to reach another port came through a port mapping, which is taken to cover 443 too.
        is_mapped = is_trusted or (self._http_port != HTTP_PORT and b":" not in request.authority)
        port = b"" if is_mapped or self._https_port == HTTPS_PORT else b":%d" % self._https_port
        return redirect(request, b"https://" + request.host + port + request.target)


def redirect(request: Request, location: bytes) -> bytes:
    """Return the whole response that has a client repeat its request at another URL."""
    return whole_response(request, b"308 Permanent Redirect", b"Location: " + location)


def whole_response(request: Request, status: bytes, field: bytes, body: bytes = b"") -> bytes:
    """Return a response of the proxy's own with one further field, after which it closes the connection."""
    date = formatdate(usegmt=True).encode()
    head = b"HTTP/1.1 %b\r\nDate: %b\r\n%b\r\nContent-Length: %d\r\n%b\r\n" % (status, date, field, len(body), CLOSE)
    return head if request.method == b"HEAD" else head + body
