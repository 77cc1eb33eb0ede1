"""Certificates by host name, ACME challenges, and the redirect to HTTPS."""

import asyncio
import datetime
import ssl

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from loggos.protocols.proxy_certificates import INDEX_FILE, IssuedIndex, host_file
from loggos.proxy.heads import Request
from loggos.proxy.https import Certificates, HttpsGate
from tests.proxy.rig import with_proxy


def self_signed(host):
    """A certificate and its key, in one PEM text."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, host)])
    now, year = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=365)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), now - year, now + year)
    certificate = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), False).sign(key, hashes.SHA256())
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return (certificate.public_bytes(pem) + private).decode()


def deliver(folder, pem):
    (folder / host_file("shop.test")).write_text(pem)
    (folder / "next").write_bytes(msgspec.json.encode(IssuedIndex({"shop.test": pem}, {"shop.test": "token.thumbprint"})))
    (folder / "next").rename(folder / INDEX_FILE)
    return pem


async def handshake(port, host, trusted):
    context = ssl.create_default_context(cadata=trusted)
    _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context, server_hostname=host)
    writer.transport.abort()


@with_proxy()
async def test_a_client_gets_the_latest_usable_certificate_of_its_host(rig, tmp_path):
    own = {name: self_signed(name) for name in ("*.own.test", "b.own.test")}
    for name, pem in own.items():
        (tmp_path / name).write_text(pem)
    first = deliver(tmp_path, self_signed("shop.test"))
    port = await rig.proxy.listen("127.0.0.1", 0, Certificates([(tmp_path / name, None) for name in own], tmp_path).context)
    await handshake(port, "a.own.test", own["*.own.test"])
    await handshake(port, "b.own.test", own["b.own.test"])
    await handshake(port, "SHOP.test", first)
    second = deliver(tmp_path, self_signed("shop.test"))
    await handshake(port, "shop.test", second)
    deliver(tmp_path, "damaged")
    await handshake(port, "shop.test", second)
    without_own = await rig.proxy.listen("127.0.0.1", 0, Certificates([], tmp_path).context)
    with pytest.raises(OSError, match="UNRECOGNIZED_NAME"):
        await handshake(without_own, "other.test", second)


@pytest.mark.parametrize(
    ("ports", "fields", "is_trusted", "origin"),
    [
        ((80, 443), "Host: Shop.test", False, "https://shop.test"),
        ((80, 8443), "Host: shop.test", False, "https://shop.test:8443"),
        ((8080, 8443), "Host: shop.test:8080", False, "https://shop.test:8443"),
        ((8080, 8443), "Host: shop.test", False, "https://shop.test"),
        ((80, 443), "Host: shop.test\r\nX-Forwarded-Proto: https", False, "https://shop.test"),
        ((80, 8443), "Host: shop.test\r\nX-Forwarded-Proto: http", True, "https://shop.test"),
        ((80, 443), "Host: shop.test\r\nX-Forwarded-Proto: https", True, None),
        ((80, 443), 'Host: shop.test\r\nForwarded: for=192.0.2.1;Proto="HTTP"', True, "https://shop.test"),
        ((80, 443), "Host: shop.test\r\nForwarded: proto=https, proto=http", True, None),
        ((80, 443), "Host: shop.test", True, None),
        ((80, 443), "Host: other.test", False, None),
    ],
)
def test_the_redirect(tmp_path, ports, fields, is_trusted, origin):
    deliver(tmp_path, self_signed("shop.test"))
    gate = HttpsGate(Certificates([], tmp_path), *ports, redirects=True)
    request = Request(f"POST //a%2Fb?c=d HTTP/1.1\r\n{fields}\r\n\r\n".encode())
    response = gate.respond(request, False, is_trusted)
    if origin is None:
        assert response is None
    else:
        assert response.startswith(b"HTTP/1.1 308 ") and f"\r\nLocation: {origin}//a%2Fb?c=d\r\n".encode() in response
    assert gate.respond(request, True, is_trusted) is None


def test_without_the_redirect_only_the_hosts_own_challenge_is_answered(tmp_path):
    deliver(tmp_path, self_signed("shop.test"))
    gate = HttpsGate(Certificates([], tmp_path), 80, 443, redirects=False)
    head = b"GET /.well-known/acme-challenge/%b HTTP/1.1\r\nHost: %b\r\n\r\n"
    assert gate.respond(Request(head % (b"token", b"shop.test")), False, False).endswith(b"\r\n\r\ntoken.thumbprint")
    assert gate.respond(Request(head % (b"other", b"shop.test")), False, False) is None
    assert gate.respond(Request(head % (b"token", b"other.test")), False, False) is None
