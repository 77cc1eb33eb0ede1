"""The TLS contexts of a node, and of the clients that connect to it.

A node's contexts are rebuilt when they are next needed after its certificate has aged or the trusted CAs have changed. So
certificates renew without a timer or a restart, and also after the machine was switched off for months.
"""

from __future__ import annotations

import ssl
import tempfile
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from loggos.base.errors import ConfigError
from loggos.security.secrets_directory import Authority, SecretsDirectory

# Every node's certificate has this name, so that our own clients can verify a node at whatever address they reach it.
CLUSTER_SERVER_NAME: Final = "node.loggos.internal"
RENEW_AFTER_S: Final = 30 * 86_400  # a third of a certificate's lifetime
_CLOCK_STEP_S: Final = 3_600  # if the clock is set back by more, the certificate is issued again
_NO_CHECK_TIME: Final = 0x200000  # OpenSSL's X509_V_FLAG_NO_CHECK_TIME, which `ssl` does not name


class ContextSet(NamedTuple):
    """A node's contexts for its three roles. Between nodes, both sides must present a certificate of the cluster's CA."""

    for_clients: ssl.SSLContext
    for_nodes: ssl.SSLContext
    to_nodes: ssl.SSLContext


class NodeContexts:
    """Keeps a node's TLS contexts current.

    `hosts` are the names and addresses for its certificate. `wall_s` returns the time in seconds since 1970. Raises ConfigError
    if the secrets are not usable.
    """

    def __init__(self, secrets: SecretsDirectory, node: int, hosts: Sequence[str], wall_s: Callable[[], float]) -> None:
        self._secrets = secrets
        self._node = node
        self._hosts = (*hosts, CLUSTER_SERVER_NAME)
        self._wall_s = wall_s
        self._authorities: tuple[Authority, ...] = ()
        self._issued_s = 0.0
        self._contexts = self._build()

    def current(self) -> ContextSet:
        """Return the contexts for a connection that is opened at this moment."""
        age_s = self._wall_s() - self._issued_s
        if not -_CLOCK_STEP_S < age_s < RENEW_AFTER_S or self._secrets.authorities() != self._authorities:
            self._contexts = self._build()
        return self._contexts

    def _build(self) -> ContextSet:
        from loggos.security.certificates import issue_certificate

        self._authorities = self._secrets.authorities()
        self._issued_s = self._wall_s()
        contexts = ContextSet(_context(is_server=True), _context(is_server=True), _context(is_server=False))
        try:
            pem = issue_certificate(self._authorities[0], self._node, self._hosts, self._issued_s)
            with tempfile.NamedTemporaryFile("w", dir=self._secrets.path) as file:  # `ssl` loads keys only from files
                file.write(pem)
                file.flush()
                for context in contexts:
                    context.load_cert_chain(file.name)
        except (OSError, ValueError) as error:
            raise ConfigError(f"cannot issue a certificate from {self._secrets.path}: {error}") from None
        for context in (contexts.for_nodes, contexts.to_nodes):
            context.check_hostname = False  # all nodes are trusted alike, and may change their addresses
            context.verify_mode = ssl.CERT_REQUIRED
            context.verify_flags |= _NO_CHECK_TIME  # a wrong clock must not split the cluster (safety rule 35)
            context.load_verify_locations(cadata="".join(authority.certificate for authority in self._authorities))
        return contexts


def _context(*, is_server: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
    if is_server:
        context.num_tickets = 0  # a resumed session would skip the check against the CAs that are trusted by then
    return context


def client_context(ca: str) -> ssl.SSLContext:
    """Return a context that trusts only the CAs in this PEM text, and checks host names. Raises ssl.SSLError if it has none."""
    context = _context(is_server=False)
    context.load_verify_locations(cadata=ca)
    return context
