"""Signing in to a secured broker, and what a connection may do before and after."""

from __future__ import annotations

import hashlib
import hmac
import logging
import struct
from base64 import b64decode, b64encode

import pytest

from loggos.protocols.kafka.errors import Code
from loggos.security.credentials import SCRAM_HASHES, Credential, ScramVerifier, hash_secret, make_credential
from loggos.security.grants import Operation, ResourceType
from loggos.security.scram import ScramError, ScramExchange
from loggos.security.state_machine import AddUser, ChangeGrants, Enforce, RemoveUser, RetireSecrets, RotateSecret, SetRoles
from loggos.streams.kafka.secure_connection import KAFKA_SIGN_IN_BYTES_MAX, SecureConnection
from loggos.streams.kafka.secure_server import SecureKafkaServer
from tests.own_logs import own_records
from tests.streams.kafka.secured_broker import SECRET, decode, encode, framed, grant, secured_broker

SHA_256 = "SCRAM-SHA-256"
ANN = make_credential("ann", SECRET)
METADATA = ("Metadata", 12, {"topics": []})
LARGE = ("Metadata", 12, {"topics": [{"name": "n" * KAFKA_SIGN_IN_BYTES_MAX}], "allow_auto_topic_creation": False})


@pytest.fixture
def broker():
    with secured_broker() as broker:
        broker.change(AddUser("ann", (), ANN))
        yield broker


class ScramClient:
    """The client's side of SCRAM, written from RFC 5802."""

    def __init__(self, mechanism, user, secret, nonce="clientnonce"):
        self._algorithm = SCRAM_HASHES[mechanism]
        self._secret = secret
        self.nonce = nonce
        self.first = f"n,,n={user},r={nonce}".encode()

    def final(self, server_first, nonce=None):
        self.challenge = dict(part.split("=", 1) for part in server_first.decode().split(","))
        salted = hashlib.pbkdf2_hmac(
            self._algorithm, self._secret.encode(), b64decode(self.challenge["s"]), int(self.challenge["i"])
        )
        bare = f"c=biws,r={(nonce or '{}').format(self.challenge['r'])}".encode()
        signed = b",".join((self.first[3:], server_first, bare))
        mac = lambda key, data: hmac.digest(key, data, self._algorithm)
        key = mac(salted, b"Client Key")
        signature = mac(hashlib.new(self._algorithm, key).digest(), signed)
        self.expected = b"v=" + b64encode(mac(mac(salted, b"Server Key"), signed))
        return bare + b",p=" + b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True)))


def scram(client, user, secret=SECRET, mechanism=SHA_256, nonce=None):
    """Run a SCRAM exchange, and return the last response and the client's side. `nonce` is a format for the final nonce."""
    side = ScramClient(mechanism, user, secret)
    assert not client.request("SaslHandshake", 1, {"mechanism": mechanism}).error_code
    first = client.request("SaslAuthenticate", 1, {"auth_bytes": side.first})
    response = client.request("SaslAuthenticate", 1, {"auth_bytes": side.final(first.auth_bytes, nonce)})
    assert response.error_code or response.auth_bytes == side.expected
    return response, side


def is_served(client):
    return client.request(*METADATA) is not None


# --- SCRAM itself ---------------------------------------------------------------------------------------------------------------

RFC_5802 = ("sha1", b"fyko+d2lbbFgONRv9qkxdawL", b"3rfcNHYJY1ZVvWVs7j", b"QSXCR+Q6sek8bf92")
RFC_7677 = ("sha256", b"rOprNGfwEbeRWgbNEkqO", b"%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0", b"W22ZaJ0SNY7soEsUEjb6gQ==")


@pytest.mark.parametrize(
    "algorithm, client_nonce, server_nonce, salt, proof, signature",
    [
        (*RFC_5802, b"v0X8v3Bz2T0CJGbJQyF0X+HI4Ts=", b"rmF9pqV8S7suAoZWja4dJRkFsKQ="),
        (*RFC_7677, b"dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=", b"6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="),
    ],
)
def test_the_examples_of_the_rfcs(algorithm, client_nonce, server_nonce, salt, proof, signature):
    salted = hashlib.pbkdf2_hmac(algorithm, b"pencil", b64decode(salt), 4096)
    stored_key = hashlib.new(algorithm, hmac.digest(salted, b"Client Key", algorithm)).digest()
    verifier = ScramVerifier("", b64decode(salt), 4096, stored_key, hmac.digest(salted, b"Server Key", algorithm))
    exchange = ScramExchange(algorithm, b"n,,n=user,r=" + client_nonce)
    assert exchange.challenge(server_nonce, verifier.salt, 4096) == b"r=%s%s,s=%s,i=4096" % (client_nonce, server_nonce, salt)
    exchange.read_proof(b"c=biws,r=%s%s,p=%s" % (client_nonce, server_nonce, proof))
    assert exchange.user == "user" and exchange.is_proven(verifier)
    assert exchange.server_final(verifier) == b"v=" + signature


@pytest.mark.parametrize(
    "first", [b"", b"n,,n=,r=x", b"n,,n=a=b,r=x", b"p=tls-unique,,n=a,r=x", b"n,,m=e,n=a,r=x", b"n,a=b,n=a,r=x"]
)
def test_an_unacceptable_first_message(first):
    with pytest.raises(ScramError):
        ScramExchange("sha256", first)


@pytest.mark.parametrize("final", [b"", b"c=biws,r=xy,p=AA==", b"c=eSxhPWEs,r=xy,p=?", b"c=eSxhPWEs,r=x,p=AA=="])
def test_an_unacceptable_final_message(final):
    exchange = ScramExchange("sha256", b"y,a=a,n=a,r=x,extension=1")
    exchange.challenge(b"y", b"salt", 4096)
    with pytest.raises(ScramError):
        exchange.read_proof(final)
    exchange.read_proof(b"c=eSxhPWEs,r=xy,p=AA==")
    assert not exchange.is_proven(ANN.scram[0])


# --- the mechanisms -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "user, secret, authorization_id, is_admitted",
    [
        ("ann", SECRET, "", True),
        ("ann", SECRET, "ann", True),
        ("ann", SECRET, "admin", False),
        ("ann", "", "", False),
        ("ann", "a\0b", "", False),
    ],
)
def test_plain(broker, user, secret, authorization_id, is_admitted):
    client = broker.connect()
    assert client.sign_in(user, secret, authorization_id).error_code == (0 if is_admitted else Code.SASL_AUTHENTICATION_FAILED)
    assert is_served(client) == is_admitted
    assert (broker.access.sign_ins, broker.access.failed_sign_ins) == (is_admitted, not is_admitted)


@pytest.mark.parametrize("mechanism", SCRAM_HASHES)
def test_scram_accepts_every_secret_of_a_user_and_no_other(broker, mechanism):
    broker.change(RotateSecret("ann", make_credential("ann", "second"), keep_old=True))
    clients = {secret: broker.connect() for secret in (SECRET, "second", "wrong")}
    codes = [scram(client, "ann", secret, mechanism)[0].error_code for secret, client in clients.items()]
    assert codes == [0, 0, Code.SASL_AUTHENTICATION_FAILED]
    broker.change(RetireSecrets("ann"))
    assert [is_served(client) for client in clients.values()] == [False, True, False]


@pytest.mark.parametrize(
    "nonce, is_admitted", [("{}", True), ("clientnonce{}", True), ("other{}", False), ("{}x", False), ("clientnonce", False)]
)
def test_scram_checks_the_nonce_but_admits_librdkafka_before_2_6_1(broker, nonce, is_admitted):
    """CVE-2024-56128, and librdkafka's issue 4895. The proof is right in every case."""
    client = broker.connect()
    assert (scram(client, "ann", nonce=nonce)[0].error_code == 0) == is_admitted == is_served(client)


def test_a_recorded_scram_exchange_cannot_be_replayed(broker):
    side = ScramClient(SHA_256, "ann", SECRET)
    final = None
    for expected in (Code.NONE, Code.SASL_AUTHENTICATION_FAILED):
        client = broker.connect()
        client.request("SaslHandshake", 1, {"mechanism": SHA_256})
        challenge = client.request("SaslAuthenticate", 1, {"auth_bytes": side.first}).auth_bytes
        final = final or side.final(challenge)
        assert client.request("SaslAuthenticate", 1, {"auth_bytes": final}).error_code == expected


def test_an_unknown_user_looks_like_a_wrong_secret(broker):
    def observed():
        response, side = scram(broker.connect(), "ann", "wrong")
        return response, side.challenge["s"], side.challenge["i"], broker.connect().sign_in("ann", "wrong")

    known = observed()
    broker.change(RemoveUser("ann"))
    assert observed() == known


@pytest.mark.parametrize("secret", [SECRET, "wrong"])
def test_handshake_version_0_is_followed_by_raw_tokens(broker, secret):
    is_right = secret == SECRET
    client = broker.connect()
    assert "PLAIN" in client.request("SaslHandshake", 0, {"mechanism": "PLAIN"}).mechanisms
    assert client.exchange(framed(f"\0ann\0{secret}".encode())) == (b"" if is_right else None)
    assert is_served(client) == is_right
    client = broker.connect()
    side = ScramClient(SHA_256, "ann", secret)
    client.request("SaslHandshake", 0, {"mechanism": SHA_256})
    final = side.final(client.exchange(framed(side.first)))
    assert client.exchange(framed(final)) == (side.expected if is_right else None)
    assert is_served(client) == is_right


def test_secrets_are_not_logged(broker, caplog):
    with caplog.at_level(logging.INFO, "loggos"):
        for user, secret in (("ann", SECRET), ("ann", SECRET + "0"), (SECRET, "ann")):
            broker.connect().sign_in(user, secret)
    assert [record.msg for record in own_records(caplog)] == ["audit sign-in", "audit sign-in failed", "audit sign-in failed"]
    assert SECRET not in repr([record.args for record in caplog.records])


# --- before signing in ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("mode", ["mixed", "enforced"])
def test_a_client_that_fails_to_sign_in_never_becomes_anonymous(mode):
    handshake = lambda mechanism: ("SaslHandshake", 1, {"mechanism": mechanism})
    authenticate = ("SaslAuthenticate", 1, {"auth_bytes": b"\0ann\0wrong"})
    with secured_broker(mode) as broker:
        for is_encrypted, requests, code in (
            (True, [handshake("GSSAPI")], Code.UNSUPPORTED_SASL_MECHANISM),
            (False, [handshake("PLAIN")], Code.ILLEGAL_SASL_STATE),
            (True, [authenticate], Code.ILLEGAL_SASL_STATE),
            (True, [handshake("PLAIN")], Code.NONE),
            (True, [handshake("PLAIN"), handshake("PLAIN")], Code.ILLEGAL_SASL_STATE),
            (True, [handshake("PLAIN"), authenticate], Code.SASL_AUTHENTICATION_FAILED),
        ):
            client = broker.connect(is_encrypted=is_encrypted)
            client.exchange(b"".join(encode(*request) for request in [("ApiVersions", 3, {}), *requests, METADATA]))
            responses = [decode(name, version, client.exchange(b"")) for name, version, _ in requests]
            assert responses[-1].error_code == code and client.exchange(b"") is None, requests


def test_requests_are_small_until_the_client_has_signed_in(broker):
    assert broker.connect().exchange(struct.pack(">i", KAFKA_SIGN_IN_BYTES_MAX + 1)) is None
    assert broker.signed_in("ann").request(*LARGE) is not None


def test_a_user_cannot_sign_in_again_as_another(broker):
    client = broker.signed_in("ann")
    assert client.request("SaslHandshake", 1, {"mechanism": "PLAIN"}).error_code == Code.ILLEGAL_SASL_STATE
    assert client.request("SaslAuthenticate", 1, {"auth_bytes": b"\0ann\0x"}).error_code == Code.ILLEGAL_SASL_STATE
    assert is_served(client)


class ImpatientServer(SecureKafkaServer):
    class connection_type(SecureConnection):
        sign_in_deadline_ms = 1


def test_the_deadline_for_signing_in_applies_once_security_is_enforced():
    with secured_broker("mixed", server_type=ImpatientServer) as broker:
        idle, begun = broker.connect(), broker.connect()
        begun.exchange(encode("SaslHandshake", 1, {"mechanism": "PLAIN"}))
        assert begun.exchange(b"") is None and not idle.is_closed
        broker.change(Enforce())
        assert idle.exchange(b"") is None


def test_clients_that_never_sign_in_displace_each_other():
    with secured_broker(connections_max=4) as broker:
        user = broker.client()
        flood = [broker.connect() for _ in range(10)]
        assert [each.is_closed for each in flood] == [True] * 7 + [False] * 3
        assert is_served(user) and is_served(broker.client())


def test_anonymous_clients_are_served_and_tracked_until_security_is_enforced():
    with secured_broker("mixed") as broker:
        anonymous = broker.connect(is_encrypted=False)
        user = broker.client()
        assert anonymous.request(*LARGE).topics[0].error_code == Code.INVALID_TOPIC_EXCEPTION
        assert anonymous.request("Metadata", 12, {"topics": [{"name": "t"}]}).topics[0].partitions
        assert user.request("Metadata", 12, {"topics": [{"name": "t"}]}).topics[0].error_code == Code.TOPIC_AUTHORIZATION_FAILED
        tracked = [(each.principal.name, each.client.protocol, each.client.is_encrypted) for each in broker.access.connections]
        assert tracked == [("user1", "kafka", True), ("", "kafka", False)]
        broker.change(Enforce())
        assert anonymous.is_closed and is_served(user) and not is_served(broker.connect())


# --- after signing in -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "change",
    [
        RemoveUser("ann"),
        RotateSecret("ann", Credential(hash_secret(b"other")), keep_old=False),
    ],
)
def test_a_user_loses_its_connections_when_it_or_its_secret_is_removed(broker, change):
    """What KIP-368 achieves only when a session's lifetime ends."""
    ann, other = broker.signed_in("ann"), broker.client()
    broker.change(change)
    assert ann.is_closed and is_served(other)
    other.close()
    assert not broker.call(lambda: broker.access.connections) and not broker.server.connections


def test_changed_rights_apply_to_the_next_request_of_an_open_connection(broker):
    broker.add_topic("t")
    ann = broker.signed_in("ann")
    allowed = grant("ann", Operation.READ, ResourceType.TOPIC, "t")
    for change, is_shown in (
        (ChangeGrants(add=(allowed,)), True),
        (ChangeGrants(remove=(allowed,)), False),
        (SetRoles("ann", ("admin",)), True),
        (AddUser("other", ("admin",), ANN), True),
        (SetRoles("ann", ()), False),
    ):
        broker.change(change)
        assert bool(ann.request("Metadata", 12, {"topics": None}).topics) == is_shown, change
    broker.change(RemoveUser("ann"))
    assert ann.is_closed


@pytest.mark.parametrize("is_deny", [False, True])
def test_a_waiting_fetch_ends_only_when_its_user_loses_a_right_on_topics(broker, is_deny):
    broker.add_topic("t")
    allowed = grant("ann", Operation.READ, ResourceType.TOPIC, "t")
    on_group = grant("ann", Operation.READ, ResourceType.GROUP, "g")
    broker.change(ChangeGrants((allowed, on_group)))
    ann = broker.signed_in("ann")
    topics = [{"topic": "t", "partitions": [{"partition": 0, "partition_max_bytes": 1}]}]
    broker.call(ann.send, encode("Fetch", 12, {"topics": topics, "min_bytes": 1, "max_wait_ms": 1 << 30}))
    broker.change(ChangeGrants(add=(grant("ann", Operation.READ, ResourceType.TOPIC, "more"),), remove=(on_group,)))
    assert not ann.is_closed
    denial = grant("ann", Operation.ALL, ResourceType.TOPIC, "*", is_deny=True)
    broker.change(ChangeGrants(add=(denial,)) if is_deny else ChangeGrants(remove=(allowed,)))
    assert ann.is_closed


@pytest.mark.parametrize("version", [0, 1])
def test_a_broker_that_cannot_catch_up_does_not_call_an_unknown_secret_wrong(broker, version):
    """Clients give up after SASL_AUTHENTICATION_FAILED, but retry after a disconnect."""
    broker.add_user("known")
    broker.log.has_quorum = False
    assert is_served(broker.signed_in("known"))
    client = broker.connect()
    assert not client.request("SaslHandshake", version, {"mechanism": "PLAIN"}).error_code
    token = f"\0added-elsewhere\0{SECRET}".encode()
    assert client.exchange(encode("SaslAuthenticate", 2, {"auth_bytes": token}) if version else framed(token)) is None
    assert broker.access.failed_sign_ins == 1


def test_a_starting_broker_admits_nobody_with_the_rights_of_the_past(broker):
    broker.add_user("known")
    broker.log.has_quorum = False
    broker.broker.context.registration.epoch = 0
    assert broker.connect().request("SaslHandshake", 1, {"mechanism": "PLAIN"}) is None
    broker.log.has_quorum = True
    assert is_served(broker.signed_in("known"))
