"""Writes the files with which Hadoop's Java client reaches a secured cluster as swebhdfs://, without Kerberos."""

from __future__ import annotations

import socket
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple
from xml.sax.saxutils import escape

from cryptography import x509
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, pkcs12

from loggos.base.addresses import split_address
from loggos.base.errors import ClientError, ConfigError
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.security.delegation_tokens import LIFETIME_S, parse_token, token_file
from loggos.security.private_files import write_private

TRUSTSTORE_PASSWORD: Final = "changeit"  # Java's usual one. A truststore holds no secret, but its format needs a password.


class HadoopCredentials(NamedTuple):
    """What `write_hadoop_credentials` wrote.

    Hadoop needs `token_file` in $HADOOP_TOKEN_FILE_LOCATION, and the directory of `ssl_client_xml` on its class path. `addresses`
    are the nodes' "host:port" for swebhdfs:// URLs. The token expires at `expires_ms` since 1970.
    """

    token_file: Path
    truststore: Path
    ssl_client_xml: Path
    addresses: tuple[str, ...]
    expires_ms: int


def write_hadoop_credentials(
    fs: LoggosFileSystem, directory: Path, lifetime_s: int = LIFETIME_S, nameservice: str = ""
) -> HadoopCredentials:
    """Get a delegation token for the user of `fs`, and write it, a truststore and an ssl-client.xml into the directory.

    The token is valid for each node's address, and for the logical host `nameservice`, which the locations of tables have.

    Raises ClientError if `fs` has no profile, ConfigError if a file cannot be written, or the error of the request.
    """
    if fs.profile is None:
        raise ClientError("Hadoop's credentials are made from a profile: name one with $LOGGOS_PROFILE or --profile")
    token = parse_token(fs.api.get("GETDELEGATIONTOKEN", lifetime=lifetime_s)["urlString"])
    if token is None:
        raise ClientError("the cluster's delegation token cannot be decoded: use a client of the cluster's version")
    addresses = tuple(node.get("inner", node["webhdfs"]) for node in fs.api.get("GETNODES") if node["webhdfs"])
    paths = [directory.absolute() / name for name in ("loggos.token", "truststore.p12", "ssl-client.xml")]
    written = HadoopCredentials(paths[0], paths[1], paths[2], addresses, token.expires_ms)
    services = [name for address in addresses for name in _services(address)]
    if nameservice:
        services.append(f"ha-swebhdfs:{nameservice}")
    try:
        write_private(written.token_file, token_file(token, services))
        write_private(written.truststore, truststore(fs.profile.ca))
        write_private(written.ssl_client_xml, _ssl_client_xml(written.truststore).encode())
    except OSError as error:
        raise ConfigError(f"cannot write Hadoop's credentials to {directory}: {error.strerror}: choose another place") from None
    return written


def truststore(ca: str) -> bytes:
    """Return a PKCS12 file in which Java finds the certificates of this PEM text as trusted."""
    certificates = x509.load_pem_x509_certificates(ca.encode())
    named = [pkcs12.PKCS12Certificate(each, f"loggos-{number}".encode()) for number, each in enumerate(certificates)]
    return pkcs12.serialize_java_truststore(named, BestAvailableEncryption(TRUSTSTORE_PASSWORD.encode()))


def _services(address: str) -> list[str]:
    """Return the names under which Hadoop may look for a node's token: its IP address by default, or else its host name."""
    host, port = split_address(address)
    hosts = [host]
    with suppress(OSError):
        hosts += [str(found[4][0]) for found in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
    return [f"{each}:{port}" for each in hosts]


def _ssl_client_xml(truststore_path: Path) -> str:
    settings = {"location": str(truststore_path), "type": "pkcs12", "password": TRUSTSTORE_PASSWORD}
    properties = [
        f"  <property><name>ssl.client.truststore.{name}</name><value>{escape(value)}</value></property>\n"
        for name, value in settings.items()
    ]
    return f"<configuration>\n{''.join(properties)}</configuration>\n"
