"""A node's planned stop in the simulator: its transfers, its deadlines, its leadership, and its blocks while it is away."""

import asyncio

import pytest

from loggos.base.stopping import STALLED_CLIENT_S, TRANSFERS_S
from loggos.files.limits import REBOOT_GRACE_S
from loggos.node.registrations.state_machine import ReleaseRestartTurn
from tests.files.simulation.kit import BLOCK, SECTION
from tests.files.simulation.play import data, story


def leader_of(play):
    return next((node.config.id for node in play.cluster.running() if node.is_leader), 0)


async def on_node(play, number, work):
    """Run `work(node)` on a node's host, and return its result."""
    results = []

    async def main(env):
        results.append(await work(play.cluster.nodes[f"n{number}"]))

    play.host(number).start(main, "operator")
    await play.until(lambda: results)
    return results[0]


async def shut_down(play, number):
    """Stop a node as SIGTERM does, and return the virtual seconds that it took."""
    began_s = play.ports.loop.time()
    await on_node(play, number, lambda node: node.stop())
    play.host(number).crash()
    return play.ports.loop.time() - began_s


async def begin_upload(play, at, **parameters):
    upload = await play.begin("PUT", "/upload", "CREATE", at=at, **parameters)
    upload.send(data(BLOCK // 2))
    await asyncio.sleep(0.5)
    return upload


@pytest.mark.parametrize(("nodes", "stopped"), [(1, 1), (2, 1), (3, 1), (3, 2), (3, 3)])
def test_an_upload_finishes_while_its_node_or_another_stops(nodes, stopped):
    @story(nodes=nodes)
    async def run(play):
        upload = await begin_upload(play, at=1, replication=2)
        stopping = asyncio.ensure_future(shut_down(play, stopped))
        for _ in range(3):
            await asyncio.sleep(1)
            upload.send(data(BLOCK))
        assert (await upload.end()).status == 201
        assert await stopping < 4

    run()


@story()
async def test_neither_a_stalled_nor_an_endless_upload_holds_up_a_stop(play):
    await begin_upload(play, at=2)
    assert await shut_down(play, 2) < STALLED_CLIENT_S + 1
    upload = await begin_upload(play, at=3)
    stopping = asyncio.ensure_future(shut_down(play, 3))
    while not stopping.done():
        upload.send(b"x")
        await asyncio.sleep(1)
    assert TRANSFERS_S - 1 < stopping.result() < TRANSFERS_S + 1


@story()
async def test_all_nodes_stop_at_once_promptly_and_return(play):
    await play.put("/f", b"kept")
    await begin_upload(play, at=2)
    assert max(await asyncio.gather(*[shut_down(play, node) for node in (1, 2, 3)])) < 1
    for host in play.cluster.hosts:
        play.cluster.start(host)
    assert (await play.insist("GET", "/f", "OPEN")).body == b"kept"


@story(nodes=5)
async def test_the_leadership_skips_a_node_that_is_stopping_too(play):
    leader = leader_of(play)
    next_in_line = min({1, 2} - {leader})
    await begin_upload(play, at=next_in_line)
    slow = asyncio.ensure_future(shut_down(play, next_in_line))
    assert await shut_down(play, leader) < 0.5
    assert not slow.done() and leader_of(play) not in (0, next_in_line)
    await slow


@story()
async def test_a_planned_leader_change_leaves_no_forwarded_write_in_doubt(play):
    leader = leader_of(play)
    follower = leader % 3 + 1

    async def write_until_succeeded(node):
        while node.member.replica.leader in (0, leader):
            if node.member.replica.leader:
                await node.placement.propose(ReleaseRestartTurn(follower))  # raises if the outcome is unknown
            else:
                await asyncio.sleep(0.001)

    writers = asyncio.gather(*[on_node(play, follower, write_until_succeeded) for _ in range(5)])
    await asyncio.sleep(0.05)
    await shut_down(play, leader)
    await writers


@story(nodes=4)
async def test_blocks_are_not_copied_during_a_reboot_but_after_a_later_crash(play):
    await play.put("/f", data(4 * BLOCK), at=4, replication=2)
    before = play.blocks("/f")
    await shut_down(play, 4)
    await asyncio.sleep(5 * SECTION["gone_after_s"])
    assert play.blocks("/f") == before
    play.cluster.start(play.host(4))
    await play.until(lambda: play.machine.blocks.stores[4].is_live)
    await asyncio.sleep(2)
    assert play.blocks("/f") == before
    play.host(4).crash()
    await play.until(lambda: all(len(block.holders) == 3 for block in play.blocks("/f")))


@pytest.mark.full
@story(nodes=4, limit_s=2 * REBOOT_GRACE_S)
async def test_the_blocks_of_a_node_that_does_not_return_from_its_reboot_are_copied(play):
    await play.put("/f", data(BLOCK), at=4, replication=2)
    await shut_down(play, 4)
    await asyncio.sleep(REBOOT_GRACE_S - 10)
    assert len(play.blocks("/f")[0].holders) == 2
    await play.until(lambda: len(play.blocks("/f")[0].holders) == 3)


@story(nodes=4)
async def test_the_blocks_of_a_node_in_maintenance_are_copied_only_once_that_ends(play):
    await play.put("/f", data(BLOCK), at=4, replication=2)
    await on_node(play, 1, lambda node: node.maintenance.set_mark(4, is_in_maintenance=True))
    play.host(4).crash()
    await asyncio.sleep(5 * SECTION["gone_after_s"])
    assert len(play.blocks("/f")[0].holders) == 2
    await on_node(play, 1, lambda node: node.maintenance.set_mark(4, is_in_maintenance=False))
    await play.until(lambda: len(play.blocks("/f")[0].holders) == 3)


@story()
async def test_nodes_that_ask_at_once_restart_one_by_one(play):
    send_request = lambda number: on_node(play, number, lambda node: node.maintenance.request_turn(number))
    release = lambda number: on_node(play, number, lambda node: node.maintenance.release_turn(number))
    assert sum(decision.granted for decision in await asyncio.gather(send_request(1), send_request(2), send_request(3))) == 1
    await asyncio.gather(release(1), release(2), release(3))
    leader = leader_of(play)
    other = leader % 3 + 1
    assert (await send_request(leader)).granted and (await send_request(leader)).granted
    await shut_down(play, leader)
    assert "no majority" in (await send_request(other)).reasons[0]
    play.cluster.start(play.host(leader))
    await play.until(lambda: play.cluster.nodes[f"n{leader}"].is_open)
    assert (await send_request(other)).reasons == [f"node {leader} has the turn to restart"]
    await release(leader)
    assert (await send_request(other)).granted
