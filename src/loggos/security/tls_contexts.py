"""The TLS contexts of a node, and of the clients that connect to it.

A node's contexts are rebuilt when they are next needed after its certificate has aged or the trusted CAs have changed. So
certificates renew without a timer or a restart, and also after the machine was switched off for months.
"""

from __future__ import annotations

import logging
import os
import re
import ssl
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from loggos.base.errors import ConfigError
from loggos.security.authority import Authority
from loggos.security.secrets_directory import SecretsDirectory

logger = logging.getLogger(__name__)

# Every node's certificate has this name, so that our own clients can verify a node at whatever address they reach it.
CLUSTER_SERVER_NAME: Final = "node.loggos.internal"
RENEW_AFTER_S: Final = 30 * 86_400  # a third of a certificate's lifetime
_CLOCK_STEP_S: Final = 3_600  # if the clock is set back by more, the certificate is issued again
_MFD_CLOEXEC: Final = 1
NO_CHECK_TIME: Final = 0x200000  # OpenSSL's X509_V_FLAG_NO_CHECK_TIME, which `ssl` does not name
PEM_CERTIFICATE: Final = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


class ContextSet(NamedTuple):
    """A node's TLS contexts: for accepting clients, for accepting other nodes, and for dialling other nodes.

    Between nodes, both sides must present a certificate of the cluster's CA.
    """

    for_clients: ssl.SSLContext
    for_nodes: ssl.SSLContext
    to_nodes: ssl.SSLContext


class OperatorCertificate:
    """Loads a TLS certificate that the operator supplies for the client ports from PEM files, and reloads it when they change.

    `key` and `ca` may be "". The constructor raises ConfigError if the files cannot be loaded. If a reload fails, the previous
    certificate stays in use.
    """

    def __init__(self, certificate: str, key: str, ca: str, wall_s: Callable[[], float]) -> None:
        self._certificate = certificate
        self._key = key or certificate
        self._ca = ca
        self._wall_s = wall_s
        self._versions = self._file_versions()
        self._load()

    def refresh(self) -> bool:
        """Read the files again if they have changed, and return whether `context` was replaced."""
        versions = self._file_versions()
        if versions == self._versions:
            return False
        self._versions = versions
        try:
            self._load()
        except ConfigError as error:  # for example, the certificate was replaced a moment before its key
            logger.warning("the previous certificate stays in use", {"why": str(error)})
            return False
        return True

    def _file_versions(self) -> list[tuple[int, int, int]]:
        try:
            found = [os.stat(path) for path in (self._certificate, self._key, self._ca) if path]
        except OSError:
            return []
        return [(status.st_ino, status.st_size, status.st_ctime_ns) for status in found]  # ctime also shows a chmod or chown

    def _load(self) -> None:
        from loggos.security.certificates import expiry_s

        context = _context(is_server=True)
        what = f"cannot use the certificate {self._certificate} with the key {self._key}"
        try:
            expires_s = expiry_s(Path(self._certificate).read_bytes())
            context.load_cert_chain(self._certificate, self._key, password=b"")  # without a password, OpenSSL would prompt
            ca = Path(self._ca).read_text("ascii", "ignore") if self._ca else ""
        except (ssl.SSLError, ValueError):
            raise ConfigError(f"{what}: they must be PEM, belong together, and have no passphrase") from None
        except OSError as error:
            raise ConfigError(f"{what}: {error.filename or self._key}: {error.strerror}") from None
        ca = "".join(f"{pem}\n" for pem in PEM_CERTIFICATE.findall(ca))  # never a key that is in the same file
        if self._ca:
            try:
                client_context(ca)  # every profile gets this text, and must be able to load it
            except (ssl.SSLError, ValueError):
                raise ConfigError(f"cannot use the CA {self._ca}: the file must hold valid PEM certificates") from None
        if expires_s < self._wall_s():
            logger.warning("the certificate has expired", {"file": self._certificate, "why": "clients reject it: replace it"})
        self.context = context
        self.ca = ca
        self.expires_s = expires_s


class NodeContexts:
    """Provides a node's TLS contexts, and rebuilds them when its certificate needs renewal or the trusted CAs change.

    `hosts` are the names and addresses for the certificate. `wall_s` returns the time in seconds since 1970. `on_distrust` is
    called when a CA has stopped being trusted. The constructor raises ConfigError if it cannot issue a certificate from
    `secrets`.
    """

    def __init__(
        self,
        secrets: SecretsDirectory,
        node: int,
        hosts: Sequence[str],
        wall_s: Callable[[], float],
        operator: OperatorCertificate | None = None,
    ) -> None:
        self._secrets = secrets
        self._node = node
        self._hosts = (*hosts, CLUSTER_SERVER_NAME)
        self._wall_s = wall_s
        self._operator = operator
        self.on_distrust: Callable[[], None] = lambda: None
        self._authorities: tuple[Authority, ...] = ()
        self._issue(secrets.authorities())

    def current(self) -> ContextSet:
        """Return the node's TLS contexts, after reissuing its certificate if that is old or the trusted CAs have changed."""
        authorities = self._secrets.authorities()
        is_fresh = -_CLOCK_STEP_S < self._wall_s() - self._issued_s < RENEW_AFTER_S
        if not is_fresh or authorities != self._authorities:
            try:
                self._issue(authorities)
            except ConfigError as error:  # for example, too many open files; the next connection tries again
                logger.warning("the previous certificate stays in use", {"why": str(error)})
        if self._operator is None:
            return self._contexts
        self._operator.refresh()
        self._operator.context.sni_callback = self._choose_by_name
        return self._contexts._replace(for_clients=self._operator.context)

    def trusted(self) -> tuple[Authority, ...]:
        """Return the CAs that connections use at this moment, the signing one first."""
        self.current()
        return self._authorities

    def expiries(self) -> dict[str, float]:
        """Return when the certificates in use expire, in seconds since 1970: "ca", "node", and "operator" if there is one."""
        from loggos.security.certificates import CERTIFICATE_VALID_DAYS, expiry_s

        signer = self.trusted()[0]
        found = {"ca": expiry_s(signer.certificate.encode()), "node": self._issued_s + CERTIFICATE_VALID_DAYS * 86_400}
        return found | ({"operator": self._operator.expires_s} if self._operator else {})

    def client_bundle(self) -> str:
        """Return the CA certificates that a client must trust, as PEM.

        These are the cluster's own CAs and, if the operator has supplied a certificate for the client ports, its CA.
        """
        return "".join(authority.certificate for authority in self.trusted()) + (self._operator.ca if self._operator else "")

    def _choose_by_name(self, connection: ssl.SSLSocket | ssl.SSLObject, name: str | None, context: ssl.SSLContext) -> None:
        """Select the server certificate by the `name` that a client requests through SNI.

        Loggos's own clients and joining nodes request a fixed name, and get the certificate from the cluster's CA. All others get
        the certificate that the operator supplied.
        """
        if name == CLUSTER_SERVER_NAME:
            connection.context = self._contexts.for_clients

    def _issue(self, authorities: tuple[Authority, ...]) -> None:
        from loggos.security.certificates import issue_certificate

        now_s = self._wall_s()
        contexts = ContextSet(_context(is_server=True), _context(is_server=True), _context(is_server=False))
        try:
            pem = issue_certificate(authorities[0], self._node, self._hosts, now_s)
            with _temporary_file(pem, self._secrets.path) as path:  # `ssl` loads keys only from files
                for context in contexts:
                    context.load_cert_chain(path)
            for context in (contexts.for_nodes, contexts.to_nodes):
                context.load_verify_locations(cadata="".join(authority.certificate for authority in authorities))
        except (OSError, ValueError) as error:
            raise ConfigError(f"cannot issue a certificate from {self._secrets.path}: {error}") from None
        for context in (contexts.for_nodes, contexts.to_nodes):
            context.check_hostname = False  # all nodes are trusted alike, and may change their addresses
            context.verify_mode = ssl.CERT_REQUIRED
            context.verify_flags |= NO_CHECK_TIME  # a wrong clock must not split the cluster (safety rule 35)
        has_distrusted = any(authority not in authorities for authority in self._authorities)
        self._contexts = contexts
        self._authorities = authorities
        self._issued_s = now_s
        if has_distrusted:
            self.on_distrust()


@contextmanager
def _temporary_file(text: str, directory: Path) -> Iterator[str]:
    """Yield the path of a private file that holds `text`, and delete the file afterwards.

    On Linux the file is in memory, so that a full disk prevents neither a start nor a renewal. Elsewhere it is in `directory`.
    """
    is_in_memory = sys.platform == "linux" and os.path.isdir("/proc/self/fd")
    with open(_create_in_memory(), "w") if is_in_memory else tempfile.NamedTemporaryFile("w", dir=directory) as file:
        file.write(text)
        file.flush()
        yield f"/proc/self/fd/{file.fileno()}" if is_in_memory else file.name


def _create_in_memory() -> int:
    """Do what `os.memfd_create` does, which conda's Python lacks. Raises OSError."""
    import ctypes  # here, so that a client does not load it

    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(b"loggos", _MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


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
