"""Which peers a node admits by its member list, where it dials them, and how it saves that list."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from loggos.base.errors import ConfigError, PeerError, StorageError
from loggos.base.ids import NODE_ID_MAX
from loggos.node.config import NodeConfig
from loggos.node.membership import saved_members
from loggos.node.membership.peer_admission import Roster, foreign_majority_error
from loggos.node.membership.saved_members import DiskRecordStore, MemberRecord
from loggos.node.membership.saved_members_store import SecretsRecordStore
from loggos.node.registrations.state_machine import NodeInfo
from loggos.node.wire import FrameReader, FrameType, Hello, decode_hello
from loggos.sim.environment.hosts import SimEnvironment
from loggos.storage import file_io

CLUSTER_ID = 77
SLOT = 10  # of the latest change of members


def info(node: int, joined: int = 0, is_voter: bool = True) -> NodeInfo:
    return NodeInfo(node, joined, f"10.0.0.{node}:7000", is_voter, is_voter)


def hello(node: int, **fields) -> Hello:
    return replace(Hello(1, "kit", node, 1, 0, [], CLUSTER_ID, address=info(node).address, members_slot=SLOT), **fields)


class Mesh:
    """Records the address at which each peer is dialled. The peers in `hellos` are connected."""

    def __init__(self) -> None:
        self.hello = hello(1)
        self.links: dict[int, tuple[str, int]] = {}
        self.hellos: dict[int, Hello] = {}

    def set_peer(self, node, address) -> None:
        self.links[node] = address

    def drop_peer(self, node) -> None:
        del self.links[node]
        self.hellos.pop(node, None)

    def hello_of(self, node):
        return self.hellos.get(node)

    def is_up(self, node) -> bool:
        return node in self.hellos

    def update_hello(self, changed) -> None:
        self.hello = changed


class Store:
    def __init__(self, record: MemberRecord) -> None:
        self.record = record
        self.failures_left = 0

    async def load(self) -> MemberRecord:
        return self.record

    async def save(self, record: MemberRecord) -> None:
        if self.failures_left:
            self.failures_left -= 1
            raise StorageError("the disk is full")
        self.record = record


def on_node(scenario, members=None, slot: int = SLOT) -> None:
    """Run `scenario(node)` on node 1, which has the voters 1 to 3 in its configuration and has loaded `members`."""

    async def main(env) -> None:
        config = NodeConfig(id=1, voters={str(node): info(node).address for node in (1, 2, 3)}, data="/", host="10.0.0.1")
        store = Store(MemberRecord(CLUSTER_ID, 1, members_slot=slot, members=tuple(members or map(info, (1, 2, 3)))))
        mesh = Mesh()
        events = []
        roster = Roster(config, env, mesh, store, lambda event, **fields: events.append(event), events.append)
        await roster.load()
        await scenario(SimpleNamespace(roster=roster, mesh=mesh, store=store, events=events, env=env, site=site))

    async def drive() -> None:
        await site.host("n1").start(main)

    with SimEnvironment(1) as site:
        site.run(drive(), 60)
        assert not site.failures


@pytest.mark.parametrize(
    ("peer", "reason"),
    [
        (hello(2, to=3), "looks for node 3 at this address"),
        (hello(1), "invalid or this node's own"),
        (hello(NODE_ID_MAX + 1, joined=SLOT + 1, address="10.0.0.9:7000"), "invalid or this node's own"),
        (hello(3, address="10.0.0.9:7000"), "a node that joined later has the id 3"),
        (hello(2, address="10.0.0.9:port"), "announces an invalid address"),
        (hello(4, joined=SLOT + 1, address=""), "node 4 is not a member"),
    ],
)
def test_a_rejected_peer_gets_the_reason_and_is_not_dialled(peer: Hello, reason: str) -> None:
    async def scenario(node) -> None:
        node.mesh.hellos[3] = hello(3, joined=SLOT + 1)
        before = dict(node.mesh.links)
        with pytest.raises(PeerError, match=reason):
            node.roster.admit(peer)
        assert node.mesh.links == before

    on_node(scenario)


def test_only_a_missing_member_is_dialled_where_a_third_node_is_connected_to_it() -> None:
    async def scenario(node) -> None:
        node.mesh.hellos[3] = hello(3)
        reported = ((3, 0, "10.0.1.3:7000"), (4, 0, "10.0.1.4:7000"), (5, 0, "10.0.1.5:7000"), (6, 0, "10.0.1.6:port"))
        node.roster.admit(hello(2, connected=reported))
        hosts = {peer: host for peer, (host, _) in node.mesh.links.items()}
        assert hosts == {2: "10.0.0.2", 3: "10.0.0.3", 4: "10.0.1.4", 5: "10.0.0.5", 6: "10.0.0.6"}

    on_node(scenario, [info(1), info(2), info(3), info(4), info(5, joined=5), info(6)])


@pytest.mark.parametrize(
    ("voters", "connected", "is_cut_off"),
    [(3, [2], False), (3, [4], True), (4, [2], True), (4, [2, 3], False), (1, [], True), (1, [4], False)],
)
def test_a_node_is_cut_off_without_a_majority_or_without_any_peer(voters: int, connected: list[int], is_cut_off: bool) -> None:
    async def scenario(node) -> None:
        node.mesh.hellos.update({peer: hello(peer) for peer in connected})
        assert node.roster.is_cut_off() == is_cut_off

    on_node(scenario, [info(peer, is_voter=peer <= voters) for peer in range(1, 5)])


def test_the_address_of_a_removed_peer_is_a_source_until_a_majority_has_stored_the_removal() -> None:
    async def scenario(node) -> None:
        assert node.roster.add_source(hello(2), "10.0.0.2")
        assert node.roster.add_source(hello(4), "10.0.0.4")
        assert node.roster.sources() == ["10.0.0.2", "10.0.0.4"]
        node.mesh.hellos[2] = hello(2)
        assert not node.roster.add_source(hello(4), "10.0.0.4")
        assert node.roster.sources() == ["10.0.0.2"]

    on_node(scenario)


def test_a_replaced_peer_is_disconnected_and_its_successor_is_dialled() -> None:
    async def scenario(node) -> None:
        node.mesh.hellos[3] = hello(3)
        node.roster.update(SLOT + 1, [info(1), info(2), NodeInfo(3, SLOT + 1, "10.0.0.9:7000", True, True)])
        node.roster.drop_departed()
        assert 3 not in node.mesh.hellos
        assert node.mesh.links[3] == ("10.0.0.9", 7000)

    on_node(scenario)


def test_a_missing_member_is_greeted_at_a_seed_on_its_known_port_and_on_the_seeds_port() -> None:
    greetings = []

    class Listener(asyncio.Protocol):
        def connection_made(self, transport) -> None:
            self.port = transport.get_extra_info("sockname")[1]
            self.reader = FrameReader(self.on_frame, FrameType)

        def data_received(self, data: bytes) -> None:
            self.reader.feed(data)

        def on_frame(self, kind, body) -> None:
            greeting = decode_hello(body)
            greetings.append((self.port, greeting.node, greeting.to))

    async def listen(env) -> None:
        for port in (7000, 7001):
            await env.network.listen("10.0.0.9", port, Listener)

    async def scenario(node) -> None:
        await node.site.host("seed", "10.0.0.9").start(listen)
        node.mesh.hellos[2] = hello(2)
        await node.roster.look_for_members("10.0.0.9", 7001)
        assert greetings == [(7000, 1, 3), (7001, 1, 3)]
        greetings.clear()
        await node.roster.look_for_members("10.0.0.9", 7002)
        assert greetings == [(7000, 1, 3)], "a refused connection is not an error"

    on_node(scenario)


def test_a_list_that_cannot_be_saved_is_logged_once_and_saved_later() -> None:
    async def scenario(node) -> None:
        node.store.failures_left = 3
        notified = []
        node.roster.listeners.append(lambda: notified.append(node.roster.voters))
        node.roster.update(SLOT + 1, [info(1), info(2)])
        assert notified == [[1, 2]]
        await asyncio.sleep(10)
        assert node.store.record.members == (info(1), info(2))
        assert node.events.count("members not saved") == 1

    on_node(scenario)


@pytest.mark.parametrize(("slot", "members"), [(0, [1, 2, 3]), (SLOT, [1, 2, 4])])
def test_only_a_list_from_before_a_recovery_is_reset_to_the_configuration(slot: int, members: list[int]) -> None:
    async def scenario(node) -> None:
        node.roster.forget_changes()
        await asyncio.sleep(1)
        assert [member.node for member in node.store.record.members] == members
        assert sorted(node.mesh.links) == members[1:]

    on_node(scenario, [info(1), info(2), info(4)], slot)


def test_a_node_with_another_engine_than_the_majority_names_both_engines() -> None:
    def with_engine(node: int, consensus: str, cluster_id: int = CLUSTER_ID):
        return SimpleNamespace(node=node, consensus=consensus, cluster_id=cluster_id)

    peers = [with_engine(3, "raft"), with_engine(2, "raft")]
    error = str(foreign_majority_error(with_engine(1, "paxos"), peers))
    assert error.startswith("nodes 2, 3 run the consensus engine raft, this node paxos") and "empty data directories" in error
    error = str(foreign_majority_error(with_engine(1, "paxos", cluster_id=0), peers[:1]))
    assert error.startswith("node 3 runs the consensus engine raft") and "empty data directories" not in error


def test_the_record_in_the_data_directory_survives_a_power_loss_and_damage_is_reported() -> None:
    record = MemberRecord(CLUSTER_ID, 1, members_slot=SLOT, members=(info(1),))

    async def save(env) -> None:
        store = DiskRecordStore(env.disk)
        assert await store.load() is None
        await store.save(replace(record, members_slot=1))
        await store.save(record)

    async def load(env) -> None:
        store = DiskRecordStore(env.disk)
        assert await store.load() == record
        await env.disk.remove(saved_members.PATH)
        await file_io.write_new(env.disk, saved_members.PATH, b"{")
        with pytest.raises(ConfigError, match=r"member\.json is damaged"):
            await store.load()

    async def scenario() -> None:
        host = site.host("n1")
        await host.start(save)
        host.crash()
        host.device.lose_power("none")
        await host.start(load)

    with SimEnvironment(1) as site:
        site.run(scenario(), 60)
        assert not site.failures


def test_the_secrets_directory_has_a_record_for_each_node_and_an_unreadable_one_is_an_error(tmp_path) -> None:
    record = MemberRecord(CLUSTER_ID, 1)
    asyncio.run(SecretsRecordStore(tmp_path, 1).save(record))
    assert asyncio.run(SecretsRecordStore(tmp_path, 1).load()) == record
    other = SecretsRecordStore(tmp_path, 2)
    assert other.read() is None
    other.path.mkdir()
    with pytest.raises(ConfigError, match=r"cannot read .*member-2\.json"):
        other.read()
