"""Signing in to a secured node by digest auth: before it, during it, and when the user changes afterwards."""

from __future__ import annotations

import asyncio
import dataclasses
import logging

import pytest

from loggos.base.ids import NO_NODE, Index, Stamps
from loggos.coordination import commands
from loggos.coordination.state_machine import CoordinationStateMachine
from loggos.coordination.zookeeper import codec, four_letter
from loggos.coordination.zookeeper.codec import AUTH_FAILED, NO_AUTH, Acl
from loggos.coordination.zookeeper.requests import digest_id
from loggos.coordination.zookeeper.sign_in import UnclaimedSessions
from loggos.security.credentials import Credential, hash_secret
from loggos.security.grants import Grant, Operation, ResourceType
from loggos.security.state_machine import ChangeGrants, Enforce, RemoveUser, RotateSecret, SetRoles
from tests.coordination.raw_client import Event, Reply, in_loop, settle
from tests.coordination.secured_kit import SecuredCluster, grant, secret_of, set_watches_body

OWN = Acl(31, b"auth", b"")


async def delayed_codes(cluster, client):
    """Wait until the slowed sign-ins are answered, and return the client's error codes."""
    await asyncio.gather(*cluster.spawner.tasks)
    await settle()
    return [reply.error for reply in client.received()]


@in_loop
async def test_neither_a_secret_nor_its_digest_reaches_the_log():
    cluster = SecuredCluster()
    alice = await cluster.signed_in("alice")
    assert cluster.machine().sessions[alice.session].identities == ((b"ip", b"10.0.0.1"), (b"sasl", b"alice"))
    log = b"".join(command for _, command, _ in cluster.entries)
    assert secret_of("alice") not in log and digest_id(b"alice:" + secret_of("alice")) not in log


@pytest.mark.parametrize("is_enforced", [True, False])
@pytest.mark.parametrize(("user", "secret"), [("alice", b"mistyped"), ("nobody", secret_of("alice"))])
def test_wrong_credentials_fail_after_a_delay_and_never_leave_an_anonymous_client(user, secret, is_enforced, caplog):
    async def check():
        cluster = SecuredCluster(is_enforced=is_enforced)
        client = await cluster.client().connect()
        assert await client.do(client.sign_in(user, secret), client.sign_in("alice"), client.create(b"/alice")) == []
        assert await delayed_codes(cluster, client) == [AUTH_FAILED] and client.closed
        assert len(cluster.entries) == 1 and cluster.access.failed_sign_ins == 1

    caplog.set_level(logging.INFO)
    asyncio.run(check())
    assert "audit sign-in failed" in caplog.messages
    assert secret.decode() not in "".join(f"{record.msg} {record.args}" for record in caplog.records)


@pytest.mark.parametrize("step", [1, -1])
def test_an_applications_own_digest_works_before_or_after_the_sign_in(step):
    async def check():
        cluster = SecuredCluster()
        client = await cluster.client().connect()
        for frame in [client.auth(b"digest", b"app:password"), client.sign_in("alice")][::step]:
            assert await client.codes(frame) == [0], "kazoo waits for each reply"
        assert await client.codes(client.create_with(b"/alice", OWN)) == [0]
        assert cluster.machine().tree.nodes[b"/alice"].acl == (
            Acl(31, b"sasl", b"alice"),
            Acl(31, b"digest", digest_id(b"app:password")),
        )

    asyncio.run(check())


@pytest.mark.parametrize("step", [1, -1])
def test_watches_are_restored_whether_they_come_before_or_after_the_credentials(step):
    async def check():
        cluster = SecuredCluster()
        first = await cluster.signed_in("alice")
        await first.do(first.create_with(b"/alice", OWN))
        again = cluster.client(resumes=first)
        watches = again.request(codec.OP_SET_WATCHES2, set_watches_body(data=[b"/alice"], recursive=[b"/alice"]), xid=-8)
        again.send(again.connect_request() + b"".join([again.sign_in("alice"), watches][::step]))
        await settle()
        assert [codec.INT32.unpack_from(frame)[0] for frame in again.frames()[1:]] == [-4, -1, -8]
        assert [type(each) for each in await again.do(again.set(b"/alice"))] == [Event, Reply]

    asyncio.run(check())


@in_loop
async def test_requests_queued_behind_a_sign_in_are_bounded_and_stay_out_of_the_log():
    cluster = SecuredCluster()
    client = await cluster.client().connect()
    await client.do(*[client.auth(b"digest", b"app:%d" % number) for number in range(100)])
    assert client.closed and len(cluster.entries) == 1 and not cluster.services[1].budget.total_bytes


@in_loop
async def test_a_client_that_does_not_sign_in_loses_connection_and_session_at_the_deadline():
    cluster = SecuredCluster()
    stranger = await cluster.client().connect(timeout_ms=40_000)
    alice = await cluster.client().connect(timeout_ms=40_000)
    cluster.advance(9, step_s=0.25)
    assert await stranger.codes(stranger.ping()) == [0] and await alice.codes(alice.sign_in("alice")) == [0]
    cluster.advance(1.5, step_s=0.25)
    await settle()
    assert stranger.closed and "did not sign in" in stranger.connection.close_reason and not alice.closed
    assert list(cluster.machine().sessions) == [alice.session]


@in_loop
async def test_strangers_open_a_bounded_number_of_sessions_and_lock_no_session_out():
    cluster = SecuredCluster()
    cluster.listeners[1].unclaimed = UnclaimedSessions(40, total_max=5, address_max=3)
    users = [await cluster.signed_in("alice") for _ in range(4)]
    entries = len(cluster.entries)
    for address, expected in (("10.0.0.1", 3), ("10.0.0.2", 5)):
        for _ in range(10):
            stranger = cluster.client(address=address)
            stranger.send(stranger.connect_request())
            await settle()
            stranger.drop_connection()
        assert len(cluster.entries) == entries + expected
    assert (await cluster.signed_in("alice", resumes=users[0])).session == users[0].session
    cluster.clock.now_s += 41
    await cluster.signed_in("bob")


@pytest.mark.parametrize("is_enforced", [True, False])
def test_the_password_of_a_session_does_not_hand_it_to_another_user(is_enforced):
    async def check():
        cluster = SecuredCluster(2, is_enforced=is_enforced)
        alice = await cluster.signed_in("alice")
        await alice.do(alice.create(b"/alice", flags=1))
        for user in ("bob", "root"):
            thief = await cluster.client(2, resumes=alice).connect()
            assert await thief.codes(thief.sign_in(user), thief.end()) == [AUTH_FAILED] and thief.closed
        thief = await cluster.client(2, resumes=alice).connect()
        assert await thief.codes(thief.delete(b"/alice"), thief.end()) == [NO_AUTH, NO_AUTH]
        assert (await cluster.client(2, resumes=alice).connect(last_zxid=1 << 50)).session == 0
        assert (await cluster.signed_in("alice", resumes=alice)).session == cluster.machine().tree.nodes[b"/alice"].owner

    asyncio.run(check())


@in_loop
async def test_one_connection_has_one_user():
    alice = await SecuredCluster().signed_in("alice")
    assert await alice.codes(alice.sign_in("alice"), alice.create(b"/alice"), alice.sign_in("root")) == [0, 0, AUTH_FAILED]
    assert alice.closed


@in_loop
async def test_a_snapshot_keeps_the_owner_of_a_session():
    cluster = SecuredCluster()
    alice = await cluster.signed_in("alice")
    copy = CoordinationStateMachine()
    copy.restore(cluster.machine().snapshot())
    assert copy.sessions[alice.session].user == b"alice" and copy.digest() == cluster.machine().digest()


@pytest.mark.parametrize(("level", "codes", "owner"), [(4, [0, 0], b""), (5, [0, AUTH_FAILED], b"alice")])
def test_sessions_have_owners_from_level_5_on(level, codes, owner):
    machine, stamps = CoordinationStateMachine(), Stamps(0, 0, level)
    session = machine.apply(Index(1), stamps, commands.encode_attach(0, 1, 0, 4_000, bytes(16), ""), False).session
    frames = [codec.encode_auth(-4, b"sasl", name) for name in (b"alice", b"bob")]
    assert machine.apply(Index(2), stamps, commands.encode_requests(session, 1, 1, frames), False).codes == codes
    assert machine.sessions[session].user == owner


@in_loop
async def test_changed_rights_close_the_connection_and_the_session_and_its_acls_survive():
    cluster = SecuredCluster()
    alice, bob = await cluster.signed_in("alice"), await cluster.signed_in("bob")
    await alice.do(alice.create_with(b"/alice", OWN))
    cluster.change(ChangeGrants(add=(grant("alice", "/more"), Grant("user:*", ResourceType.TOPIC, "t", Operation.READ))))
    cluster.change(SetRoles("bob", ("readers",)))
    assert alice.closed and not bob.closed
    cluster.change(SetRoles("bob", ("admin",)))
    assert bob.closed
    alice = await cluster.signed_in("alice", resumes=alice)
    cluster.change(RotateSecret("alice", Credential(hash_secret(secret_of("rotated"))), keep_old=False))
    assert alice.closed
    alice = await cluster.client(resumes=alice).connect()
    assert (
        await alice.codes(alice.sign_in("alice", secret_of("rotated")), alice.get(b"/alice"), alice.create(b"/more")) == [0] * 3
    )


@in_loop
async def test_a_removed_user_loses_its_connection_and_cannot_keep_its_locks():
    """Kafka's KIP-368: connections outlived the credentials that they were opened with."""
    cluster = SecuredCluster()
    alice = await cluster.signed_in("alice")
    await alice.do(alice.create(b"/alice", flags=1))
    cluster.change(RemoveUser("alice"))
    assert alice.closed and not cluster.access.connections
    assert (await cluster.client(resumes=alice).connect()).session == 0
    assert b"/alice" not in cluster.machine().tree.nodes


@in_loop
async def test_a_storm_of_sign_ins_delays_no_heartbeat():
    """etcd #5840: password hashing ran where heartbeats were handled. Here a failed sign-in only waits, outside the log."""
    cluster = SecuredCluster()
    alice = await cluster.signed_in("alice")
    guessers = [cluster.client(address="10.0.0.66") for _ in range(200)]
    for guesser in guessers:
        guesser.send(guesser.connect_request())
    await settle()
    entries = len(cluster.entries)
    for guesser in guessers:
        guesser.send(guesser.sign_in("alice", b"guess"))
    alice.send(alice.ping())
    assert [reply.xid for reply in alice.received()] == [codec.XID_PING]
    assert await alice.codes(alice.create(b"/alice")) == [0]
    assert cluster.access.failed_sign_ins == 200 and not guessers[-1].closed and len(cluster.entries) == entries + 1


@in_loop
async def test_in_mixed_mode_anonymous_clients_work_and_are_tracked_until_security_is_enforced():
    cluster = SecuredCluster(is_enforced=False)
    alice = await cluster.signed_in("alice")
    plain, encrypted = await cluster.client(tls=False).connect(), await cluster.client().connect()
    assert await plain.codes(plain.auth(b"digest", b"alice:her old password"), plain.create_with(b"/a", OWN)) == [0, 0]
    assert await plain.codes(plain.create_with(b"/b", Acl(31, b"sasl", b"alice"))) == [codec.INVALID_ACL]
    assert await encrypted.codes(encrypted.auth(b"digest", b"app:x"), encrypted.create(b"/b"), encrypted.get(b"/a")) == [
        0,
        0,
        NO_AUTH,
    ]
    tracked = [(each.principal.name, each.client.is_encrypted) for each in cluster.access.connections]
    assert tracked == [("alice", True), ("", False), ("", True)]
    cluster.change(Enforce())
    assert plain.closed and encrypted.closed and not alice.closed


@in_loop
async def test_in_mixed_mode_grants_apply_from_the_sign_in_on():
    client = await SecuredCluster(is_enforced=False).client().connect()
    assert await client.codes(client.create(b"/a"), client.sign_in("alice"), client.create(b"/b")) == [0, 0, NO_AUTH]


@in_loop
async def test_a_secret_on_a_plain_connection_is_refused():
    cluster = SecuredCluster(is_enforced=False)
    client = await cluster.client(tls=False).connect()
    assert await client.codes(client.sign_in("alice")) == [AUTH_FAILED]
    assert "without TLS" in client.connection.close_reason and len(cluster.entries) == 1


@in_loop
async def test_read_only_mode_checks_the_sign_in_locally():
    cluster = SecuredCluster()
    cluster.add_user("former", grant("former", "/"), roles=("admin",))
    alice, former = await cluster.signed_in("alice"), await cluster.signed_in("former")
    await alice.do(alice.create_with(b"/alice", OWN))
    cluster.change(SetRoles("former", ()))
    cluster.lead(NO_NODE)
    cluster.advance(60, step_s=5)
    entries = len(cluster.entries)
    for resumed in (None, alice):
        reader = await cluster.client(resumes=resumed).connect(read_only=True)
        requests = [
            reader.get(b"/alice"),
            reader.sign_in("alice"),
            reader.get(b"/alice"),
            reader.children(b"/"),
            reader.set(b"/alice"),
        ]
        assert await reader.codes(*requests) == [NO_AUTH, 0, 0, NO_AUTH, codec.NOT_READ_ONLY]
    reader = await cluster.client(resumes=former).connect(read_only=True)
    assert await reader.codes(reader.sign_in("former"), reader.get(b"/alice")) == [0, NO_AUTH]
    # An unknown secret may be one that this node has missed. AuthFailed would stop the client for good, so it is disconnected.
    for user, secret, codes in (("alice", b"unknown", []), ("bob", None, [AUTH_FAILED])):
        reader = await cluster.client(resumes=alice).connect(read_only=True)
        reader.send(reader.sign_in(user, secret) + reader.get(b"/alice"))
        assert await delayed_codes(cluster, reader) == codes and reader.closed
    assert len(cluster.entries) == entries


@pytest.mark.parametrize("is_enforced", [True, False])
def test_only_three_four_letter_words_stay_open_once_enforced(is_enforced):
    async def answered():
        cluster = SecuredCluster(is_enforced=is_enforced)
        clients = {word: cluster.client() for word in {*four_letter.WORDS, *map(bytes.decode, four_letter.KNOWN)}}
        for word, client in clients.items():
            client.send(word.encode())
        return {word for word, client in clients.items() if b"whitelist" not in client.take()}

    assert asyncio.run(answered()) == ({"ruok", "isro", "srvr"} if is_enforced else set(four_letter.WORDS))


@pytest.mark.parametrize("is_enforced", [False, True])
def test_srvr_omits_the_cause_of_a_crash_loop_once_enforced(is_enforced):
    async def srvr():
        cluster = SecuredCluster(is_enforced=is_enforced)
        service = cluster.services[1]
        service.options = dataclasses.replace(service.options, crash_loop=lambda: "KeyError: '/private/name'")
        return four_letter.srvr(cluster.listeners[1])

    text = asyncio.run(srvr())
    assert "Data process crash loop: " in text and ("/private/name" in text) is not is_enforced
