"""Where a request goes after a replica has received it and dropped it: the request may be the cause, or the loss of a node."""

import asyncio
import time

import pytest
from msgspec.structs import replace

from loggos.protocols.service_watch import Replica
from tests.proxy.rig import GET, OK, with_proxy
from tests.proxy.test_failures import status_of
from tests.waiting import async_wait_for


async def deliver(rig, count, *, is_fixed=False):
    """Send a GET to one of `count` replicas. Return the client, that replica's connection, the replica, and the others."""
    replicas = [Replica(await rig.replica(), 0 if is_fixed else number + 1) for number in range(count)]
    rig.route(*replicas)
    client = await rig.client(GET)
    first = await rig.accept()
    (chosen,) = (each for each in replicas if each.address == first.address)
    return client, first, chosen, [each for each in replicas if each is not chosen]


async def expect_repeat(rig, client, replica):
    repeat = await rig.accept()
    assert repeat.address == replica.address
    repeat.send(OK)
    await client.expect(OK)


async def expect_failure(rig, client):
    assert await status_of(client) == 502
    while not rig.accepted.empty():  # only checks of the reserve, which send nothing
        assert await rig.accepted.get_nowait().reader.read(1) == b""
    assert rig.proxy.router.find(b"shop").balancer.in_flight == 0


async def crash_each_receiver(rig, clients, alive):
    """Crash and unpublish the replicas that receive a request within moments of each other, until all `clients` have failed."""

    async def receive():
        while True:
            connection = await rig.accept()
            alive.pop(connection.address, None)
            asyncio.get_running_loop().call_later(0.05, crash, connection)

    def crash(connection):
        rig.crash(connection)
        rig.route(*alive.values())

    receiving = asyncio.create_task(receive())
    try:
        return [await status_of(client) for client in clients]
    finally:
        receiving.cancel()


@pytest.mark.parametrize("count", [3, 5])
@with_proxy()
async def test_a_request_that_crashes_replicas_is_repeated_once(rig, count):
    client, first, _, _ = await deliver(rig, count)
    rig.crash(first)
    rig.crash(await rig.accept())
    await expect_failure(rig, client)


@pytest.mark.parametrize("report", ["unpublished", "ended", "ended before the reset"])
@with_proxy(crash_report_s=60)
async def test_the_last_replica_is_spared_when_a_live_node_reports_the_crash(rig, report, caplog):
    client, first, crashed, others = await deliver(rig, 2)
    if report != "ended before the reset":
        rig.crash(first)
        await async_wait_for(lambda: f"ejected {crashed.address}" in caplog.text)
    rig.route(*others, *([replace(crashed, is_published=False)] if report == "unpublished" else []))
    await expect_failure(rig, client)
    assert "may have crashed" in caplog.text


@with_proxy(crash_report_s=60)
async def test_a_replica_that_refuses_connections_is_no_reason_to_risk_the_last_one(rig):
    client, first, crashed, (dead, last) = await deliver(rig, 3)
    rig.stop_listening(dead.address)
    service = rig.proxy.router.find(b"shop")
    with pytest.raises(ConnectionRefusedError):
        await service.replicas[dead.address].connect(10)
    rig.crash(first)
    await async_wait_for(lambda: service.replicas[crashed.address].is_ejected)
    rig.route(dead, last)
    await expect_failure(rig, client)


@with_proxy(crash_report_s=0.05)
async def test_a_fixed_route_spares_its_last_replica_when_the_host_of_the_other_refuses_connections(rig):
    client, first, _, _ = await deliver(rig, 2, is_fixed=True)
    rig.crash(first)
    await expect_failure(rig, client)


@with_proxy(crash_report_s=60)
async def test_one_of_two_replicas_that_survives_gets_the_repeat_itself(rig):
    """gunicorn's master process keeps listening when a worker dies."""
    client, first, survivor, _ = await deliver(rig, 2)
    first.close()
    await expect_repeat(rig, client, survivor)


@pytest.mark.parametrize("count", [2, 3])
@with_proxy(crash_report_s=60)
async def test_the_last_replica_gets_the_request_when_the_node_of_the_others_goes_silent(rig, count, caplog):
    client, first, lost, (last, *neighbours) = await deliver(rig, count)
    rig.crash(first)
    for neighbour in neighbours:
        rig.stop_listening(neighbour.address)
    if not neighbours:
        await async_wait_for(lambda: f"ejected {lost.address}" in caplog.text)
    rig.route(last, *(replace(each, is_silent=True) for each in (lost, *neighbours)))
    await expect_repeat(rig, client, last)


@with_proxy(crash_report_s=0.05)
async def test_the_last_replica_gets_the_request_when_no_node_reports_a_crash(rig):
    """A cluster that has lost its quorum with the node cannot list that node as silent."""
    client, first, _, (last,) = await deliver(rig, 2)
    (connection,) = rig.proxy.connections
    began_s = time.monotonic()
    rig.crash(first)
    connection.exchange.upstream_failed("the replica reset the connection")
    assert connection.deadline_s >= began_s + connection.settings.silence_s + 0.05, "the wait counts as the replica's silence"
    await expect_repeat(rig, client, last)


@with_proxy(crash_report_s=60)
async def test_the_last_replica_gets_a_request_that_outlasted_the_drain_of_the_other(rig):
    client, first, drained, (last,) = await deliver(rig, 2)
    rig.route(last, replace(drained, is_published=False, is_draining=True))
    rig.route(last, replace(drained, is_published=False))
    rig.crash(first)
    await expect_repeat(rig, client, last)


@with_proxy(crash_report_s=60)
async def test_a_request_that_waits_for_a_report_is_dropped_when_its_client_leaves(rig, caplog):
    client, first, lost, (last,) = await deliver(rig, 2)
    rig.crash(first)
    await async_wait_for(lambda: f"ejected {lost.address}" in caplog.text)
    (connection,) = rig.proxy.connections
    connection.reset()
    rig.route(last, replace(lost, is_silent=True))
    await asyncio.sleep(0.05)
    assert await client.rest() == b""
    assert rig.accepted.empty()
    assert rig.proxy.router.find(b"shop").meter.in_flight == 0


@pytest.mark.parametrize(("count", "copies"), [(3, 2), (4, 2), (4, 3), (5, 3), (6, 3)])
@with_proxy(crash_report_s=0.1)
async def test_copies_of_a_crashing_request_leave_one_replica(rig, count, copies):
    alive = {address: Replica(address, 0) for address in await rig.serve(count)}
    clients = [await rig.client(GET) for _ in range(copies)]
    for connection in [await rig.accept() for _ in clients]:
        del alive[connection.address]
        rig.crash(connection)
    assert await crash_each_receiver(rig, clients, alive) == [502] * copies
    assert alive


@pytest.mark.parametrize("other", [0, 1])
@with_proxy(crash_report_s=0.05)
async def test_a_replica_that_crashed_through_another_proxy_is_no_reserve(rig, other):
    client, first, _, others = await deliver(rig, 3, is_fixed=True)
    rig.stop_listening(sorted(each.address for each in others)[other])
    rig.crash(first)
    await expect_failure(rig, client)


@pytest.mark.parametrize("early", [0, 1])
@pytest.mark.parametrize("order", [1, -1])
@with_proxy()
async def test_a_repeat_joins_a_running_copy_of_its_request(rig, early, order):
    """The second request of a double click has yet to crash its replica."""
    rig.route(*sorted([await rig.replica() for _ in range(3)])[::order])
    for _ in range(2):
        await rig.client(GET)
    connections = [await rig.accept(), await rig.accept()]
    rig.crash(connections.pop(early))
    assert (await rig.accept()).address == connections[0].address


@with_proxy(crash_report_s=60)
async def test_all_requests_of_one_of_three_replicas_are_repeated_at_once_on_the_same_other(rig):
    (lost,) = await rig.serve()
    clients = [await rig.client(GET.replace(b"/ ", b"/%d " % number)) for number in range(8)]
    connections = [await rig.accept() for _ in clients]
    rig.route(lost, await rig.replica(), await rig.replica())
    for connection in connections:
        rig.crash(connection)
    repeats = [await rig.accept() for _ in clients]
    assert len({repeat.address for repeat in repeats}) == 1
    for repeat in repeats:
        repeat.send(OK)
    for client in clients:
        await client.expect(OK)
    assert not any(replica.repeats for replica in rig.proxy.router.upstreams())


@with_proxy(crash_report_s=60)
async def test_the_requests_of_two_replicas_on_a_lost_node_reach_the_last_one(rig):
    replicas = [Replica(await rig.replica(), number + 1) for number in range(3)]
    rig.route(*replicas)
    clients = [await rig.client(GET) for _ in range(2)]
    lost = {connection.address: connection for connection in [await rig.accept() for _ in clients]}
    for connection in lost.values():
        rig.crash(connection)
    await async_wait_for(lambda: sum(each.is_ejected for each in rig.proxy.router.upstreams()) == 2)
    rig.route(*(replace(each, is_silent=each.address in lost) for each in replicas))
    for _ in clients:
        (await rig.accept()).send(OK)
    for client in clients:
        await client.expect(OK)
