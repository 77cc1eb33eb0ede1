"""Which certificates nodes and clients accept, as time passes and files change. The handshakes run in memory."""

import shutil
import ssl
import sys
import time
from contextlib import suppress

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519
from msgspec.structs import replace

from loggos.base.errors import ConfigError
from loggos.node.config import NodeConfig
from loggos.security.certificates import create_authority, expiry_s, issue_certificate
from loggos.security.secrets_directory import SecretsDirectory
from loggos.security.tls_contexts import NodeContexts, OperatorCertificate, client_context
from loggos.security.tls_errors import describe_tls_failure
from loggos.server.runtime.access import bucket_hosts, certificate_hosts

HOST = "192.0.2.1"
DAY_S = 86_400


def handshake(client_side, server_side, host=HOST):
    """Return the certificate that the server presents, as PEM. Raises ssl.SSLError if either side refuses."""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_side.wrap_bio(to_client, to_server, server_hostname=host)
    server = server_side.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server, client):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    server.do_handshake()
    return ssl.DER_cert_to_PEM_cert(client.getpeercert(binary_form=True))


class Node:
    """A node's TLS contexts, and its clock, which is `offset_s` ahead."""

    def __init__(self, secrets, offset_s=0, hosts=(HOST,), operator=None):
        self.offset_s = offset_s
        self.all = NodeContexts(secrets, 1, hosts, lambda: time.time() + self.offset_s, operator)
        self._trusting = client_context(secrets.ca_bundle())

    def serve_client(self, host=HOST):
        return handshake(self._trusting, self.all.current().for_clients, host)

    def accept(self, other):
        return handshake(other.all.current().to_nodes, self.all.current().for_nodes)


def secrets_with(directory, *authorities):
    secrets = SecretsDirectory(directory)
    secrets.write_authorities(authorities)
    return secrets


@pytest.fixture
def secrets(tmp_path):
    return secrets_with(tmp_path / "secrets", create_authority("test", time.time()))


@pytest.fixture
def company(tmp_path):
    """The operator's own CA. It has issued server.pem."""
    authority = create_authority("company", time.time())
    (tmp_path / "server.pem").write_text(issue_certificate(authority, 1, [HOST], time.time()))
    return authority


def operator_certificate(directory, ca):
    (directory / "ca.pem").write_bytes(ca)
    return OperatorCertificate(str(directory / "server.pem"), "", str(directory / "ca.pem"), time.time)


def test_a_running_node_renews_its_certificate_long_before_it_expires(secrets):
    node = Node(secrets, offset_s=-31 * DAY_S)
    first = node.serve_client()
    node.offset_s = -2 * DAY_S
    assert node.serve_client() == first
    node.offset_s = 0
    assert expiry_s(node.serve_client().encode()) > expiry_s(first.encode()) + 30 * DAY_S


def test_a_node_that_was_switched_off_for_months_starts_with_a_valid_certificate(secrets):
    with pytest.raises(ssl.SSLCertVerificationError, match="has expired"):
        Node(secrets, offset_s=-200 * DAY_S).serve_client()
    started = Node(SecretsDirectory(secrets.path))  # no other node is running
    assert started.serve_client() and Node(secrets).accept(started)


def test_a_certificate_covers_the_buckets_below_a_configured_name(secrets):
    config = NodeConfig(id=1, voters={}, data="data", http_names=("s3.example.org", "*", HOST))
    assert bucket_hosts(config) == ["*.s3.example.org"]
    assert Node(secrets, hosts=bucket_hosts(config)).serve_client("photos.s3.example.org")


def test_a_node_at_another_address_is_accepted_by_nodes_and_clients(secrets):
    def started_at(host):
        return Node(secrets, hosts=certificate_hosts(NodeConfig(id=1, voters={}, data="data", address=f"{host}:2185")))

    before, moved = started_at(HOST), started_at("192.0.2.2")
    assert moved.serve_client("192.0.2.2") and before.accept(moved) and moved.accept(before)
    with pytest.raises(ssl.SSLCertVerificationError) as failure:
        moved.serve_client(HOST)
    assert "add this one to security.names" in describe_tls_failure(failure.value)


def test_a_running_node_accepts_a_ca_that_is_added(secrets, tmp_path):
    (old,) = secrets.authorities()
    added = create_authority("test", time.time())
    node, behind, ahead = Node(secrets), Node(secrets_with(tmp_path / "a", old)), Node(secrets_with(tmp_path / "b", added, old))
    with pytest.raises(ssl.SSLCertVerificationError):
        node.accept(ahead)
    SecretsDirectory(secrets.path).write_authorities([old, added])
    assert node.accept(ahead) and ahead.accept(node) and node.accept(behind)


@pytest.mark.parametrize("wrong_s", [0, 4_000_000_000])
def test_a_ca_that_was_created_under_a_wrong_clock_works_once_the_clock_is_right(tmp_path, wrong_s):
    node = Node(secrets_with(tmp_path, create_authority("test", wrong_s)), offset_s=wrong_s - time.time())
    with pytest.raises(ssl.SSLCertVerificationError) as failure:
        node.serve_client()
    assert "check the clocks" in describe_tls_failure(failure.value)
    node.offset_s = 0
    assert node.serve_client()


def test_a_node_serves_and_renews_although_its_files_are_gone(secrets, company, tmp_path):
    node = Node(secrets, offset_s=-31 * DAY_S)
    first = node.serve_client()
    with_own = Node(secrets, operator=operator_certificate(tmp_path, company.certificate.encode()))
    shutil.rmtree(tmp_path)
    node.offset_s = 0
    assert handshake(client_context(company.certificate), with_own.all.current().for_clients)
    assert (node.serve_client() != first) == (sys.platform == "linux")  # on Linux, a renewal writes to no disk


def test_a_certificate_of_the_operators_ca_opens_no_port_for_nodes(secrets, company, tmp_path):
    node = Node(secrets, operator=operator_certificate(tmp_path, company.certificate.encode()))
    client = client_context(node.all.client_bundle())
    client.load_cert_chain(tmp_path / "server.pem")
    assert handshake(client, node.all.current().for_clients)
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(client, node.all.current().for_nodes)


def test_the_operators_ca_is_read_as_editors_save_it(secrets, company, tmp_path):
    other = create_authority("other", time.time())
    text = (other.certificate.strip() + company.certificate.strip()).replace("\n", "\r\n")
    node = Node(secrets, operator=operator_certificate(tmp_path, text.encode("utf-8-sig")))
    assert node.all.client_bundle() == secrets.ca_bundle() + other.certificate + company.certificate


def test_an_operators_ca_that_no_profile_could_load_is_refused(company, tmp_path):
    lines = company.certificate.splitlines(keepends=True)
    for damaged in (ssl.PEM_cert_to_DER_cert(company.certificate), "".join(lines[:3] + lines[4:]).encode()):
        with pytest.raises(ConfigError, match="cannot use the CA"):
            operator_certificate(tmp_path, damaged)


def test_a_running_node_keeps_its_certificate_if_the_stored_cas_become_unusable(secrets):
    node = Node(secrets)
    (good,) = secrets.authorities()
    lines = good.certificate.splitlines(keepends=True)
    formats = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    keys = [
        ed25519.Ed25519PrivateKey.generate().private_bytes(*formats, protection).decode()
        for protection in (serialization.NoEncryption(), serialization.BestAvailableEncryption(b"passphrase"))
    ]
    truncated = replace(good, certificate="".join(lines[:3] + lines[4:]))
    pasted = replace(good, certificate=good.certificate + "\N{NO-BREAK SPACE}")
    for unusable in ([good, truncated], [good, pasted], *([replace(good, key=key)] for key in keys)):
        secrets.write_authorities(unusable)
        assert node.all.trusted() == (good,) and node.serve_client()


def test_a_secrets_directory_that_cannot_be_searched_raises_the_error_that_nodes_handle(tmp_path):
    secrets = SecretsDirectory(tmp_path / ("x" * 300))  # fails as missing permissions do, and also for root
    for use in (secrets.exists, secrets.is_enforced, secrets.set_enforced, secrets.authorities, secrets.check_writable):
        with pytest.raises(ConfigError, match=r"cannot (read|write)"):
            use()
