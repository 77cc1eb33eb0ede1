"""Creates the cluster's certificate authority (CA), and issues the nodes' certificates with it.

All keys are ECDSA P-256, which every supported client accepts. The extensions are those that RFC 5280 requires, so the
certificates also pass OpenSSL's strict checks, which Python enables from 3.13 on. Import this module lazily: `cryptography` would
slow down the start of every command.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from loggos.security.authority import Authority

AUTHORITY_VALID_DAYS: Final = 20 * 365
# A CA's dates must suit the real time even if the clock that made it was wrong, because a rotation needs a valid CA.
AUTHORITY_VALID_FROM: Final = datetime(2000, 1, 1, tzinfo=UTC)
EARLIEST_REAL_TIME: Final = datetime(2026, 1, 1, tzinfo=UTC)
CERTIFICATE_VALID_DAYS: Final = 90
BACKDATED_DAYS: Final = 1  # so that a client whose clock is behind accepts a certificate that was just issued
_NO_EXPIRY: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)  # RFC 5280, 4.1.2.5
_DERIVED_NAME: Final = "Loggos database CA"


def create_authority(cluster: str, now_s: float) -> Authority:
    """Create a CA for the named cluster. `now_s` is the time in seconds since 1970."""
    key = ec.generate_private_key(ec.SECP256R1())
    key_id = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    # The key id makes the name unique, so that a client that trusts two CAs of one cluster picks the right one.
    label = cluster.encode("ascii", "replace").decode()[:32]
    name = _name(f"Loggos CA {label} {key_id.digest.hex()[:12]}")
    until = max(datetime.fromtimestamp(now_s, UTC), EARLIEST_REAL_TIME) + timedelta(days=AUTHORITY_VALID_DAYS)
    certificate = (
        _builder(name, name, key, AUTHORITY_VALID_FROM, until)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .sign(key, hashes.SHA256())
    )
    return Authority(certificate.public_bytes(serialization.Encoding.PEM).decode(), _key_pem(key))


def issue_certificate(authority: Authority, node: int, hosts: Iterable[str], now_s: float) -> str:
    """Return a fresh private key and its certificate as PEM, valid for these host names and IP addresses.

    A node presents it as a server and as a client. Only nodes get certificates, so any certificate of the CA identifies a node.
    Raises ValueError if the CA's certificate or key is not usable.
    """
    try:
        issuer = x509.load_pem_x509_certificate(authority.certificate.encode())
        issuer_key = serialization.load_pem_private_key(authority.key.encode(), password=None)
    except (TypeError, UnsupportedAlgorithm, x509.InvalidVersion) as error:  # TypeError means that the key has a passphrase
        raise ValueError(str(error)) from None
    if not isinstance(issuer_key, ec.EllipticCurvePrivateKey):
        raise ValueError("the CA's key is not an ECDSA key")
    key = ec.generate_private_key(ec.SECP256R1())
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    now = datetime.fromtimestamp(now_s, UTC)
    since = now - timedelta(days=BACKDATED_DAYS)
    certificate = (
        _builder(_name(f"Loggos node {node}"), issuer.subject, key, since, now + timedelta(days=CERTIFICATE_VALID_DAYS))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), critical=False)
        .add_extension(x509.SubjectAlternativeName([_alternative_name(host) for host in dict.fromkeys(hosts)]), critical=False)
        .sign(issuer_key, hashes.SHA256())
    )
    return _key_pem(key) + certificate.public_bytes(serialization.Encoding.PEM).decode()


def derived_authority(seed: bytes) -> str:
    """Return the certificate of a CA whose key follows from `seed`. All such certificates of one seed are interchangeable."""
    key = _derived_key(seed)
    certificate = (
        _builder(_name(_DERIVED_NAME), _name(_DERIVED_NAME), key, AUTHORITY_VALID_FROM, _NO_EXPIRY)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_key_usage(signs_certificates=True), critical=True)
        .sign(key, hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM).decode()


def issue_derived_certificate(seed: bytes, hosts: Iterable[str]) -> str:
    """Return a fresh private key and its certificate from `derived_authority(seed)` as PEM. It does not expire."""
    issuer_key = _derived_key(seed)
    key = ec.generate_private_key(ec.SECP256R1())
    names = [_alternative_name(host) for host in dict.fromkeys(hosts)]
    # Before version 15, libpq looks for an IP address only among the DNS names.
    names += [x509.DNSName(str(name.value)) for name in names if isinstance(name.value, ipaddress.IPv4Address)]
    certificate = (
        _builder(_name("Loggos database"), _name(_DERIVED_NAME), key, AUTHORITY_VALID_FROM, _NO_EXPIRY)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()), critical=False)
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .sign(issuer_key, hashes.SHA256())
    )
    return _key_pem(key) + certificate.public_bytes(serialization.Encoding.PEM).decode()


def _derived_key(seed: bytes) -> ec.EllipticCurvePrivateKey:
    return ec.derive_private_key(int.from_bytes(seed[:31]) + 1, ec.SECP256R1())  # 31 bytes are below the curve's order


def expiry_s(pem: bytes) -> float:
    """Return when the first certificate in a PEM file expires, in seconds since 1970. Raises ValueError if there is none."""
    return x509.load_pem_x509_certificates(pem)[0].not_valid_after_utc.timestamp()


def host_names(pem: bytes) -> tuple[str, ...]:
    """Return the DNS names and IP addresses that the first certificate in `pem` covers. Raises ValueError."""
    try:
        names = x509.load_pem_x509_certificate(pem).extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    return tuple(str(name.value).lower() for name in names if isinstance(name, x509.DNSName | x509.IPAddress))


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, since: datetime, until: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(since)
        .not_valid_after(until)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])


def _alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.partition("%")[0]))
    except ValueError:
        return x509.DNSName(host.removesuffix("."))


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _key_pem(key: ec.EllipticCurvePrivateKey) -> str:
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()
