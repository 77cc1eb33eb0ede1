"""TTL znodes in the state machine, and the leader's decision to delete them."""

from __future__ import annotations

import pytest

from loggos.base import ids
from loggos.base.errors import OverloadedError
from loggos.coordination.commands import DELETED
from loggos.coordination.service import ServiceOptions
from loggos.coordination.ttl_reaper import TtlReaper
from loggos.protocols.znode_ttl import TTL_MS_MAX
from tests.coordination.fake_log import FakeCluster
from tests.coordination.kit import Driver, close, codec, create, create_ttl, delete, set_data
from tests.coordination.raw_client import in_loop

GRACE_MS = 3_000
TICK_MS = 50


class Leader(Driver):
    """A state machine with a reaper, and the log between them."""

    def __init__(self):
        super().__init__()
        self.reaper = TtlReaper(self, self.machine, GRACE_MS)
        self.monotonic_ms = 0
        self.proposed = []
        self.is_overloaded = False

    def propose(self, machine, command):
        if self.is_overloaded:
            raise OverloadedError("full")
        self.proposed.append(command)

    def pause(self, duration_ms):
        """Let time pass while the process does not run."""
        self.monotonic_ms += duration_ms
        self.wall_ms += duration_ms

    def wait(self, duration_ms, leading=True, commits=True):
        """Let time pass, and return the TTL znodes that are left."""
        for _ in range(duration_ms // TICK_MS):
            self.monotonic_ms += TICK_MS
            self.wall_ms += TICK_MS
            self.reaper.tick(self.monotonic_ms, self.wall_ms, leading)
            while commits and self.proposed:
                self.apply(self.proposed.pop(0))
        return sorted(self.machine.tree.ttl_paths)


def test_a_znode_outlives_its_session_and_expires_after_its_last_write():
    leader = Leader()
    client = leader.client()
    path = client.made(create_ttl(b"/t-", 5_000, flags=6))
    assert path == b"/t-0000000000" and leader.stat_of(path).owner == 0
    leader.wait(4_000)
    client.run(set_data(path), close())
    assert leader.wait(4_950) == [path]
    assert leader.wait(600) == [] and leader.kinds() == [(DELETED, path)]


def test_children_keep_a_znode_but_do_not_renew_it():
    leader = Leader()
    client = leader.client()
    client.run(create_ttl(b"/t", 5_000), create(b"/t/child"))
    assert leader.wait(9_000) == [b"/t"]
    client.run(delete(b"/t/child"))
    assert leader.wait(600) == []


@pytest.mark.parametrize(
    "writes", [[set_data(b"/t")], [create(b"/t/c")], [delete(b"/t"), create(b"/t")], [delete(b"/t"), create_ttl(b"/t", 1_000)]]
)
def test_a_write_that_overtakes_the_deletion_prevents_it(writes):
    leader = Leader()
    client = leader.client()
    client.run(create_ttl(b"/t", 1_000))
    leader.wait(2_000, commits=False)
    client.run(*writes)
    assert leader.apply(leader.proposed[0]).codes == [] and b"/t" in leader.machine.tree.nodes


@pytest.mark.parametrize("is_election", [True, False])
def test_clients_get_time_to_renew_after_an_election_or_a_step_of_the_clock(is_election):
    leader = Leader()
    leader.wait(9_000)
    leader.client().run(create_ttl(b"/short", 1_000), create_ttl(b"/long", 60_000))
    leader.machine.restore(list(leader.machine.snapshot()))
    if is_election:
        leader.wait(70_000, leading=False)
    else:
        leader.wall_ms += 70_000
    assert leader.wait(1_000) == [b"/long", b"/short"]
    assert leader.wait(GRACE_MS - 1_000) == [b"/long"]
    assert leader.wait(600) == []


def test_clients_get_time_to_renew_after_a_pause_of_the_leader():
    leader = Leader()
    leader.wait(9_000)
    leader.client().run(create_ttl(b"/t", 5_000))
    leader.pause(70_000)
    assert leader.wait(GRACE_MS) == [b"/t"]
    assert leader.wait(600) == []


def test_frequent_short_pauses_do_not_prevent_expiry():
    leader = Leader()
    leader.client().run(create_ttl(b"/t", 5_000))
    for _ in range(4):
        leader.pause(600)
        leader.wait(1_500)
    assert leader.wait(0) == []


@in_loop
async def test_nothing_expires_while_renewals_are_rejected():
    refusal = "the disks are full"
    cluster = FakeCluster(options=ServiceOptions(refuses_writes=lambda: refusal)).start()
    [service] = cluster.services.values()
    Driver(service.machine, wall_ms=cluster.clock.wall_ms()).client().run(create_ttl(b"/t", 1_000), close())
    cluster.advance(3)
    refusal = ""
    cluster.advance(0.9)
    assert service.ttl_reaper.expiries_proposed == 0
    cluster.advance(0.5)
    assert service.ttl_reaper.expiries_proposed == 1


@in_loop
async def test_a_leader_that_is_elected_again_gives_clients_time_to_renew():
    cluster = FakeCluster().start()
    [service] = cluster.services.values()
    Driver(service.machine, wall_ms=cluster.clock.wall_ms()).client().run(create_ttl(b"/t", 2_000), close())
    cluster.advance(1.5)
    cluster.lead(ids.NO_NODE)
    cluster.lead(service.node)
    cluster.advance(1.9)
    assert service.ttl_reaper.expiries_proposed == 0
    cluster.advance(0.5)
    assert service.ttl_reaper.expiries_proposed == 1


def test_a_clock_that_is_set_back_does_not_keep_a_znode():
    leader = Leader()
    leader.client().run(create_ttl(b"/t", 5_000))
    leader.wall_ms -= 900_000
    assert leader.wait(5_000) == [b"/t"]
    assert leader.wait(600) == []


def test_many_znodes_go_in_bounded_commands_once_the_log_accepts_them():
    leader = Leader()
    leader.client().run(*[create_ttl(b"/t", 1, flags=6)] * 300)
    leader.is_overloaded = True
    assert len(leader.wait(1_000)) == 300
    leader.is_overloaded = False
    commands = len(leader.log)
    assert leader.wait(2_000) == [] and len(leader.log) - commands >= 5


def test_a_multi_creates_them_or_changes_nothing():
    leader = Leader()
    client = leader.client()
    [(opcode, (path, stat))] = client.multi(create_ttl(b"/a", TTL_MS_MAX))
    assert (opcode, path, stat.owner) == (codec.OP_CREATE2, b"/a", 0)
    client.multi(delete(b"/a"), create_ttl(b"/b", 1), create_ttl(b"/c", TTL_MS_MAX + 1))
    assert leader.wait(0) == [b"/a"]


@pytest.mark.parametrize("level", [3, 4])
def test_older_levels_do_not_have_them(level):
    client = Driver(level=level).client()
    assert client.run(create_ttl(b"/a", 1), (codec.OP_CREATE_TTL, b""), create(b"/a", flags=5)).codes == [codec.UNIMPLEMENTED] * 3
    for flags in (0, 5):
        assert client.multi(create_ttl(b"/a", 1, flags)) == [(-1, codec.UNIMPLEMENTED)]
