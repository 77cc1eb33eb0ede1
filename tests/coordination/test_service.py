"""Sessions' lives: leases in buckets, touches relayed to the leader, expiry by the leader alone (rule 13)."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from loggos.base.ids import Index, SessionId
from loggos.base.leases import Leases
from loggos.base.limits import HEARTBEAT_MS, SESSION_BUCKET_MS
from loggos.coordination.session_tracker import ApplyTimeline, SessionTracker
from tests.coordination.fake_log import FakeCluster
from tests.coordination.raw_client import RawClient, in_loop, settle

# --- leases -------------------------------------------------------------------------


@given(st.lists(st.tuples(st.integers(0, 9), st.integers(0, 3_000), st.integers(1, 2_000)), max_size=60))
def test_a_lease_never_ends_early_and_always_within_two_buckets(script: list[tuple[int, int, int]]) -> None:
    leases: Leases[SessionId] = Leases()
    ends: dict[int, int] = {}
    now = 0
    for session, wait_ms, timeout_ms in script:
        before, now = now, now + wait_ms
        for ended in leases.pop_expired(now, 100):
            assert ends[ended] <= now, "early"
            del ends[ended]
        for left, end in ends.items():
            assert end + 2 * SESSION_BUCKET_MS > now, (left, end, before, now, "late")
        leases.grant(SessionId(session), timeout_ms, now)
        ends[session] = now + timeout_ms
        assert len(leases) == len(ends)


def test_due_is_bounded_and_the_rest_stays_due() -> None:
    leases: Leases[SessionId] = Leases()
    for session in range(10):
        leases.grant(SessionId(session), 100, 0)
    assert leases.pop_expired(10_000, 4) == [0, 1, 2, 3]
    leases.drop(SessionId(5))
    assert leases.pop_expired(10_000, 100) == [4, 6, 7, 8, 9]
    assert leases.pop_expired(10_000, 100) == []


def test_renewing_is_independent_of_how_many_sessions_there_are() -> None:
    """A tick looks at due buckets only: 20,000 sessions and none due is a handful of buckets."""
    leases: Leases[SessionId] = Leases()
    for session in range(20_000):
        leases.grant(SessionId(session), 10_000 + session % 1_000, 0)
    assert len(leases._buckets) <= 12
    assert leases.pop_expired(9_000, 100) == []


# --- by when an index was applied ------------------------------------------------------


@given(st.lists(st.tuples(st.integers(1, 400), st.integers(0, 3)), min_size=1, max_size=300), st.integers(1_000, 60_000))
def test_progress_is_never_too_early_and_late_by_little(script: list[tuple[int, int]], span_ms: int) -> None:
    """However many marks are kept, and whichever of them were given up for others."""
    progress = ApplyTimeline(marks_max=32)
    now, index, applied = 0, 0, {0: 0}
    progress.begin(Index(0), 0)
    for wait_ms, count in script:
        now += wait_ms
        for _ in range(count):
            index += 1
            applied[index] = now
        progress.record(Index(index), now)
        if progress.is_full():
            progress.trim(now - span_ms)
    longest_ms = 3 * max(span_ms // 16, SESSION_BUCKET_MS) + 400
    for index, applied_ms in applied.items():
        if applied_ms > now - span_ms:
            assert applied_ms <= progress.applied_at_ms(Index(index), now) <= applied_ms + longest_ms


# --- expiry -------------------------------------------------------------------------


@in_loop
async def test_a_silent_session_expires_after_its_timeout_and_its_connection_is_closed() -> None:
    cluster = FakeCluster(2).start()
    client = await RawClient(cluster, 2).connect(timeout_ms=5_000)
    await client.do(client.create(b"/e", flags=1))
    cluster.advance(4.9)
    await settle()
    assert client.session in cluster.logs[1].machine.sessions
    cluster.advance(0.4)
    await settle()
    assert not cluster.logs[1].machine.sessions and not cluster.logs[2].machine.sessions
    assert b"/e" not in cluster.logs[2].machine.tree.nodes and client.closed


@in_loop
async def test_any_byte_to_any_node_keeps_a_session() -> None:
    cluster = FakeCluster(3).start()
    clients = [await RawClient(cluster, node).connect(timeout_ms=4_000) for node in (1, 2, 3)]
    half = clients[2].get(b"/")
    for number in range(10):
        clients[0].send(clients[0].ping())
        clients[1].send(clients[1].get(b"/"))
        clients[2].send(half[number : number + 1])
        cluster.advance(2)
        await settle()
    assert len(cluster.logs[1].machine.sessions) == 3 and not any(client.closed for client in clients)


@in_loop
async def test_a_follower_expires_nobody() -> None:
    cluster = FakeCluster(2).start()
    await RawClient(cluster, 2).connect(timeout_ms=4_000)
    cluster.leader = 0  # type: ignore[assignment]
    for service in cluster.services.values():
        service.session_tracker.leader_changed(False)
    cluster.advance(60, step_s=0.4)
    assert len(cluster.entries) == 1


@in_loop
async def test_a_new_leader_gives_everyone_a_full_lease() -> None:
    cluster = FakeCluster(2).start()
    client = await RawClient(cluster, 1).connect(timeout_ms=4_000)
    cluster.advance(3.5)
    cluster.lead(2)
    client.drop_connection()
    cluster.advance(3.5)
    await settle()
    assert client.session in cluster.logs[1].machine.sessions, "seven seconds of silence, but two leaders"
    cluster.advance(1)
    await settle()
    assert not cluster.logs[1].machine.sessions


@in_loop
async def test_a_node_that_leads_again_does_not_use_old_leases() -> None:
    cluster = FakeCluster(2).start()
    client = await RawClient(cluster, 1).connect(timeout_ms=4_000)
    cluster.lead(2)
    for _ in range(5):
        client.send(client.ping())
        cluster.advance(2)
        await settle()
    cluster.lead(1)
    cluster.advance(3)
    await settle()
    assert client.session in cluster.logs[1].machine.sessions


@in_loop
async def test_touches_without_a_leader_are_kept_for_the_next_one() -> None:
    cluster = FakeCluster(2).start()
    client = await RawClient(cluster, 2).connect(timeout_ms=4_000)
    cluster.advance(0.1)
    cluster.lead(0)
    client.send(client.ping())
    cluster.advance(0.5)
    noted: list[bytes] = []
    received = cluster.services[1].session_tracker.receive_heartbeats
    cluster.services[1].session_tracker.receive_heartbeats = lambda sender, note: (noted.append(note), received(sender, note))[1]  # type: ignore[method-assign]
    cluster.lead(1)
    cluster.advance(0.1)
    assert noted == [client.session.to_bytes(8, "big")]


@in_loop
async def test_a_leader_that_stood_still_does_not_hold_it_against_its_sessions() -> None:
    cluster = FakeCluster().start()
    client = await RawClient(cluster).connect(timeout_ms=4_000)
    cluster.advance(0.1)
    cluster.clock.now_s += 3600
    cluster.advance(1)
    await settle()
    assert client.session in cluster.logs[1].machine.sessions and cluster.services[1].session_tracker.stalls == 1
    cluster.advance(4)
    await settle()
    assert not cluster.logs[1].machine.sessions


@in_loop
async def test_a_session_that_acted_after_the_expiry_was_proposed_lives() -> None:
    cluster = FakeCluster(auto=False).start()
    client = RawClient(cluster)
    client.send(client.connect_request(timeout_ms=4_000))
    cluster.logs[1].step()
    session = client.connect_response().session
    client.send(client.create(b"/a"))
    await settle()
    cluster.advance(4.5)  # the write is in the log before the EXPIRE, but was not applied when it was proposed
    assert len(cluster.entries) == 3
    cluster.logs[1].step()
    assert session in cluster.logs[1].machine.sessions and not client.closed


@in_loop
async def test_a_write_applied_before_the_expiry_is_proposed_renews_the_session() -> None:
    """Found by simulation: a write was applied, its touch had not been relayed yet, and the lease had just run out."""
    cluster = FakeCluster().start()
    client = await RawClient(cluster).connect(timeout_ms=4_000)
    deaf = SessionTracker(cluster.logs[1], cluster.logs[1].machine)  # a leader that no touch has reached
    deaf.leader_changed(True)
    cluster.advance(3.9)
    await client.do(client.create(b"/a"))
    cluster.advance(0.4)
    deaf.tick(0)
    assert deaf.expiries_proposed == 0
    cluster.clock.now_s += 4.5
    deaf.tick(0)
    assert deaf.expiries_proposed == 1


@in_loop
async def test_an_expiry_that_the_log_would_not_take_is_tried_again() -> None:
    cluster = FakeCluster().start()
    await RawClient(cluster).connect(timeout_ms=4_000)
    cluster.logs[1].full = True
    cluster.advance(5)
    cluster.logs[1].full = False
    cluster.advance(0.15)
    await settle()
    assert not cluster.logs[1].machine.sessions


@in_loop
async def test_many_sessions_expire_in_bounded_commands() -> None:
    cluster = FakeCluster().start()
    for _ in range(200):
        await RawClient(cluster).connect(timeout_ms=4_000)
    before = len(cluster.entries)
    cluster.advance(6)
    await settle()
    commands = cluster.entries[before:]
    assert not cluster.logs[1].machine.sessions and len(commands) >= 4
    assert all(len(command) <= 5 + 64 * 16 for _, command, _ in commands)


@in_loop
async def test_touches_cost_one_note_per_heartbeat() -> None:
    cluster = FakeCluster(2).start()
    clients = [await RawClient(cluster, 2).connect() for _ in range(20)]
    cluster.advance(HEARTBEAT_MS / 1000)
    notes: list[bytes] = []
    cluster.services[1].session_tracker.receive_heartbeats = lambda sender, note: notes.append(note)  # type: ignore[method-assign]
    for _ in range(5):
        for client in clients:
            client.send(client.ping())
    cluster.advance(HEARTBEAT_MS / 1000)
    assert [len(note) for note in notes] == [20 * 8]


# --- counters -------------------------------------------------------------------------


@in_loop
async def test_counters_count() -> None:
    cluster = FakeCluster().start()
    client = await RawClient(cluster).connect()
    client.send(client.create(b"/a") + client.exists(b"/a", watch=True) + client.ping())
    cluster.clock.now_s += 0.01
    await settle()
    await client.do(client.set(b"/a"), client.sync())
    metrics = cluster.services[1].metrics()
    expected = {"writes": 2, "reads": 1, "pings": 1, "syncs": 1, "events_sent": 1, "sessions_created": 1, "clients": 1}
    assert {name: metrics[name] for name in expected} == expected
    assert metrics["packets_received"] == 6 and metrics["packets_sent"] == 7
    assert metrics["latency_max_s"] >= 0.0099 and metrics["latency_count"] == 5
    assert metrics["bytes_sent"] == len(client.transport.written)


@in_loop
async def test_stopping_disconnects_everyone() -> None:
    cluster = FakeCluster().start()
    client = await RawClient(cluster).connect()
    cluster.stop()
    await settle()
    assert client.closed and not cluster.listeners[1].connections and not cluster.services[1].clients
