"""Which partitions move when nodes join, drain and leave: the real state machines and planner, with instant copying."""

from __future__ import annotations

from collections import Counter

from hypothesis import given, settings
from hypothesis import strategies as st

from loggos.base.ids import Index, Stamps
from loggos.base.recovery_floor import RecoveryFloor
from loggos.files.blocks.manager import BlockManager
from loggos.node.config import NodeConfig
from loggos.node.feature_levels import NEWEST_LEVEL
from loggos.node.registrations.state_machine import (
    Address,
    CancelDrain,
    ChangeNodes,
    ChangeState,
    Drain,
    Fence,
    FenceReason,
    Location,
    MembersStateMachine,
    NodeInfo,
    Register,
    RegistrationState,
    StartDrain,
)
from loggos.operations.members.drain_progress import DrainSurvey
from loggos.streams.broker_racks import REPLICAS, broker_layout
from loggos.streams.disaster_recovery import recover_topics
from loggos.streams.state_machine import StreamsMachine
from loggos.streams.topics.changes import ElectUnclean, MovePartition, ReassignPartition
from loggos.streams.topics.commands import DATA, ChangeIsr, ElectLeaders
from loggos.streams.topics.creation import TopicSpec, plan_partitions, plan_topic, with_goal
from loggos.streams.topics.placement import count_replicas, place_replicas
from loggos.streams.topics.rebalancing import PARTITION_MOVES_MAX, REBALANCE_PAUSE_MS, MovePlan, Rebalancer

CONFIG = NodeConfig(id=1, voters={"1": "n1:1"}, data="")


class ZonedBrokers:
    def __init__(self, *zones):
        self.members = MembersStateMachine()
        self.streams = StreamsMachine()
        self.topics = self.streams.topics
        self.index = 0
        self.places = {}
        for zone in zones:
            self.join(zone)

    def apply(self, machine, command, level=NEWEST_LEVEL):
        self.index += 1
        stamps = Stamps(self.index, self.index, level)
        outcome = machine.apply(Index(self.index), stamps, command.encoded(), True)
        assert outcome.is_done, (command, outcome.reason)
        for event in machine.events(outcome, self.streams.CONSUMES):
            self.streams.handle_event(Index(self.index), stamps, event)
        return outcome.marks[0]

    def _list_nodes(self, *removed):
        self.apply(self.members, ChangeNodes(tuple([NodeInfo(node, 0, "", True, True) for node in self.places]), removed))

    def join(self, zone="", protocol=REPLICAS):
        node = min(set(range(1, 20)) - set(self.places))
        self.places[node] = Location(zone=zone), self.index + 1, protocol
        self._list_nodes()
        self.start(node)

    def start(self, node):
        place, directory, protocol = self.places[node]
        former = self.members.registrations.get((node, DATA))
        epoch = self.apply(self.members, Register(node, DATA, 1, 1, directory, place, (), former.epoch if former else 0))
        self.apply(self.members, ChangeState(node, DATA, epoch, RegistrationState.LIVE, (Address(protocol, "n:1"),)))

    def stop(self, node):
        self.apply(self.members, Fence(node, DATA, self.topics.brokers[node].epoch, FenceReason.ENDED))

    def drain(self, node, **terms):
        self.apply(self.members, StartDrain(Drain(node, **terms)))

    def remove(self, node):
        del self.places[node]
        self._list_nodes(node)

    def replace(self, node, accepts_loss=False):
        """Give the id to a machine with an empty directory, which does not start yet."""
        self.places[node] = Location(), self.index + 1, REPLICAS
        self.apply(self.members, ChangeNodes(tuple(self.members.nodes), (), (node,) * accepts_loss, (node,)))

    @property
    def layout(self):
        return broker_layout(CONFIG, self.members, self.topics)

    def create(self, name, partitions=1, factor=3, assignment=()):
        racks = self.layout.racks
        spec = TopicSpec(name, partitions, min(factor, len(racks)), assignment)
        commands = plan_topic(self.topics, racks, spec, name.encode().ljust(16))
        for command in with_goal(commands, 0 if assignment else factor, is_pinned=bool(assignment)):
            self.apply(self.streams, command)

    def row(self, name, number=0):
        return self.topics.partitions[self.topics.named(name).id, number]

    def copy(self):
        """Elect leaders, and let every live replica catch up."""
        self.apply(self.streams, ElectLeaders(tuple([(*row.key, row.epoch) for row in self.topics.partitions])))
        for row in list(self.topics.partitions):
            live = [self.topics.brokers[node] for node in row.replicas if node in self.topics.brokers]
            if self.topics.has_leader(row) and {each.node for each in live} != set(row.in_sync):
                members = tuple([(each.node, each.epoch) for each in live])
                self.apply(self.streams, ChangeIsr(*row.key, row.epoch, row.leader_epoch, members))

    def plan(self):
        moves = MovePlan(self.topics, self.layout).moves()
        for move in moves:
            self.apply(self.streams, move)
        return moves

    def settle(self):
        """Return the number of moves."""
        count = 0
        for _ in range(200):
            self.copy()
            if not (moves := self.plan()):
                return count
            count += len(moves)
        raise AssertionError(f"still moving: {moves}")

    def survey(self, node, **terms):
        survey = DrainSurvey(Drain(node, **terms), self.topics, self.layout, BlockManager().stores)
        for row in self.topics.partitions:
            survey.add_partition(row)
        return survey

    def progress(self, node, **terms):
        return self.survey(node, **terms).result(is_draining=True)

    def load(self):
        return Counter(node for row in self.topics.partitions for node in row.replicas)


def test_nodes_that_join_add_the_missing_replicas_and_take_their_share():
    cluster = ZonedBrokers("")
    cluster.create("default", 10)
    cluster.create("single", 5, factor=1)
    for _ in range(4):
        cluster.join()
    assert len(cluster.plan()) == PARTITION_MOVES_MAX and not cluster.plan()
    cluster.settle()
    assert {len(cluster.row("default", number).isr) for number in range(10)} == {3}
    assert {len(cluster.row("single", number).replicas) for number in range(5)} == {1}
    assert cluster.load() == dict.fromkeys(range(1, 6), 7)
    assert all(2 <= cluster.topics.led_by.count(node) <= 4 for node in range(1, 6))


def test_the_indexed_replica_counts_equal_a_recount_while_partitions_move():
    cluster = ZonedBrokers("", "")
    cluster.create("t", 10, factor=2)
    for step in (cluster.join, cluster.plan, cluster.settle):
        step()
        recount = Counter(node for row in cluster.topics.partitions for node in row.replicas)
        assert count_replicas(cluster.topics.placed_on.counts()) == recount


def test_partitions_that_are_added_during_a_drain_avoid_the_node_and_keep_the_factor():
    cluster = ZonedBrokers("", "", "")
    cluster.create("t")
    cluster.drain(3)
    commands = plan_partitions(cluster.topics, cluster.layout.racks, cluster.topics.named("t"), 2)
    cluster.apply(cluster.streams, *with_goal(commands, 3, is_pinned=False))
    assert (sorted(cluster.row("t", 1).replicas), cluster.row("t", 1).replication_factor) == ([1, 2], 3)


def test_a_recovery_onto_one_node_remembers_the_factor_if_the_feature_level_allows():
    for level, factor in ((4, 1), (NEWEST_LEVEL, 3)):
        cluster = ZonedBrokers("", "", "")
        cluster.create("t")
        recover_topics(cluster.topics, 1, cluster.topics.brokers[1].directory, [1], RecoveryFloor(0), level)
        assert (cluster.row("t").replicas, cluster.row("t").replication_factor) == ((1,), factor)


def test_a_restart_moves_nothing():
    cluster = ZonedBrokers("", "", "", "")
    cluster.create("t", 8)
    cluster.settle()
    cluster.stop(2)
    assert cluster.settle() == 0
    cluster.start(2)
    assert cluster.settle() == 0


def test_the_rebalancer_rests_until_the_members_change_and_paces_its_rounds():
    cluster = ZonedBrokers("")
    cluster.create("t")
    cluster.join()
    assert Rebalancer(cluster.topics, lambda: None).steps(0) == ([], None)
    rebalancer = Rebalancer(cluster.topics, lambda: cluster.layout)
    assert rebalancer.steps(0) == ([MovePartition(*cluster.row("t").key, cluster.row("t").epoch, (1, 2))], REBALANCE_PAUSE_MS)
    assert rebalancer.steps(1) == ([], REBALANCE_PAUSE_MS)


def test_only_a_drain_moves_what_a_user_assigned():
    cluster = ZonedBrokers("", "")
    cluster.create("named", assignment=((1,),) * 3)
    cluster.create("moved", factor=3)
    row = cluster.row("moved")
    cluster.apply(cluster.streams, ReassignPartition(*row.key, row.epoch, (1,)))
    cluster.join()
    assert cluster.settle() == 0
    cluster.drain(1)
    cluster.settle()
    assert cluster.load() == {2: 2, 3: 2}


def test_a_reassignment_below_the_feature_level_records_nothing_for_the_rebalancer():
    cluster = ZonedBrokers("", "")
    cluster.create("t", factor=2)
    cluster.apply(cluster.streams, ReassignPartition(*cluster.row("t").key, cluster.row("t").epoch, (2,)), level=4)
    assert not cluster.row("t").is_pinned


def test_replicas_spread_over_zones_even_at_the_cost_of_balance():
    cluster = ZonedBrokers("a", "a", "a")
    cluster.create("t", 6, factor=2)
    cluster.join("b")
    cluster.settle()
    assert cluster.load() == {1: 2, 2: 2, 3: 2, 4: 6}
    assert place_replicas(1, 2, {1: "a/x", 2: "a/y", 3: "b/x"}, {3: 9}) == [(1, 3)]


def test_a_node_without_a_broker_gets_no_partitions():
    cluster = ZonedBrokers("")
    cluster.create("t", 4)
    cluster.join(protocol="blocks")
    assert cluster.settle() == 0


def test_a_drain_reduces_replication_only_if_allowed_and_a_cancelled_one_restores_it():
    cluster = ZonedBrokers("", "", "")
    cluster.create("t", 3)
    assert "--reduce-replication" in cluster.survey(3).refusal
    cluster.drain(3)
    cluster.settle()
    assert cluster.load()[3] == 3 and not cluster.progress(3).can_remove
    cluster.stop(2)
    cluster.drain(3, reduces_replication=True)
    cluster.settle()
    assert cluster.load()[3] == 3, "the ISR would shrink to one disk"
    assert "waits for node 2, which is down" in cluster.progress(3, reduces_replication=True).blockers[0]
    cluster.start(2)
    cluster.settle()
    assert cluster.load() == {1: 3, 2: 3} and cluster.progress(3, reduces_replication=True).can_remove
    cluster.apply(cluster.members, CancelDrain(3))
    cluster.settle()
    assert cluster.load() == {1: 3, 2: 3, 3: 3}


def test_a_drain_finds_another_target_when_its_target_goes_down():
    cluster = ZonedBrokers("", "", "")
    cluster.create("t", factor=1)
    cluster.drain(1)
    cluster.plan()
    assert cluster.row("t").adding == (2,)
    cluster.stop(2)
    cluster.settle()
    assert cluster.row("t").replicas == (3,)


def test_removing_a_target_keeps_the_replica_that_it_was_to_replace():
    cluster = ZonedBrokers("", "", "")
    cluster.create("t", assignment=((1, 2),))
    cluster.apply(cluster.streams, ReassignPartition(*cluster.row("t").key, cluster.row("t").epoch, (1, 3)))
    cluster.remove(3)
    assert cluster.row("t").replicas == cluster.row("t").in_sync == (1, 2)


def test_the_last_copy_on_a_dead_node_is_given_up_only_with_consent():
    for accepts_loss in (False, True):
        cluster = ZonedBrokers("", "", "")
        cluster.create("alone", assignment=((3,),))
        cluster.create("shared", assignment=((3, 1),))
        cluster.stop(3)
        progress = cluster.progress(3, accepts_loss=accepts_loss)
        assert (progress.lost_partitions, progress.under_replicated_partitions) == (("alone-0",), 1)
        assert progress.can_remove == accepts_loss
        cluster.drain(3, accepts_loss=accepts_loss)
        cluster.remove(3)
        cluster.settle()
        assert sorted(cluster.row("shared").in_sync) == [1, 2]
        assert cluster.topics.has_leader(cluster.row("alone")) == accepts_loss
        cluster.join()  # the id is reused, by a node that does not have the records
        cluster.settle()
        assert cluster.topics.has_leader(cluster.row("alone")) == accepts_loss


def test_a_last_copy_that_is_given_up_while_no_broker_is_live_continues_on_the_first_to_start():
    for first in (1, 2):
        cluster = ZonedBrokers("", "", "")
        cluster.create("lost", assignment=((2,),))
        cluster.create("kept", assignment=((3,),))
        for node in (1, 2, 3):
            cluster.stop(node)
        cluster.replace(2, accepts_loss=True)
        cluster.start(first)
        cluster.settle()
        assert cluster.topics.has_leader(cluster.row("lost")) and cluster.row("lost").replicas == (first,)
        assert not cluster.topics.has_leader(cluster.row("kept"))


def test_a_partition_that_is_given_up_continues_on_no_node_that_is_draining_or_only_stores_files():
    for is_broker_live in (True, False):
        cluster = ZonedBrokers("", "", "")
        cluster.join(protocol="blocks")
        cluster.create("lost", assignment=((2,),))
        cluster.create("kept", assignment=((3,),))
        cluster.drain(1)
        for node in (2,) if is_broker_live else (1, 2, 3, 4):
            cluster.stop(node)
        cluster.replace(2, accepts_loss=True)
        for node in () if is_broker_live else (4, 1, 3):
            cluster.plan()
            cluster.start(node)
        cluster.plan()
        assert (cluster.row("lost").leader, cluster.row("lost").replicas) == (3, (3,))


def test_a_replaced_node_does_not_count_as_a_copy_before_its_successor_has_started():
    cluster = ZonedBrokers("", "", "")
    cluster.create("t", assignment=((2, 3),))
    cluster.stop(2)
    cluster.stop(3)
    cluster.replace(2)
    assert cluster.progress(3).lost_partitions == ("t-0",)
    cluster.replace(3, accepts_loss=True)
    cluster.start(2)
    cluster.start(3)
    cluster.settle()
    assert cluster.topics.has_leader(cluster.row("t")) and len(cluster.row("t").isr) == 2


def test_a_replica_that_was_wiped_does_not_count_as_a_copy_when_its_node_is_down_again():
    cluster = ZonedBrokers("", "", "")
    cluster.create("t", assignment=((2, 3),))
    cluster.apply(cluster.members, Fence(3, DATA, cluster.topics.brokers[3].epoch, FenceReason.ENDED), level=4)
    assert cluster.streams.item_count() == 4, "an older release has two brokers, the topic and its partition, and nothing else"
    cluster.stop(2)
    original = cluster.places[2]
    for place, lost in (((Location(), 999, REPLICAS), ("t-0",)), (original, ()), ((Location(), 1000, REPLICAS), ("t-0",))):
        cluster.places[2] = place
        cluster.start(2)
        cluster.stop(2)
        assert cluster.progress(3).lost_partitions == lost
    cluster.replace(3, accepts_loss=True)
    cluster.settle()
    assert cluster.topics.has_leader(cluster.row("t"))


def test_a_node_that_restarted_is_not_taken_for_one_that_lost_its_data():
    cluster = ZonedBrokers("", "")
    cluster.create("t", assignment=((2,),))
    cluster.start(2)
    assert not cluster.topics.has_leader(cluster.row("t"))
    assert not cluster.survey(2).refusal and not cluster.progress(2, accepts_loss=True).can_remove


def test_a_dead_node_is_not_removed_while_the_other_in_sync_replicas_are_down_too():
    cluster = ZonedBrokers("", "", "")
    cluster.create("t", assignment=((2, 3),))
    cluster.stop(2)
    assert cluster.progress(2, reduces_replication=True).can_remove
    cluster.stop(3)
    progress = cluster.progress(2, reduces_replication=True)
    assert not progress.can_remove and "start one of the nodes [2, 3]" in progress.blockers[0]


def test_a_dead_node_is_replaced_first_if_its_removal_would_lower_min_insync_replicas():
    cluster = ZonedBrokers("", "", "", "")
    cluster.create("three", assignment=((1, 2, 3),))
    cluster.stop(2)
    assert cluster.progress(2).can_remove
    cluster.create("two", assignment=((1, 2),))
    cluster.drain(2)
    assert not cluster.progress(2).can_remove
    cluster.plan()
    assert cluster.row("two").adding and not cluster.progress(2).can_remove
    cluster.settle()
    assert len(cluster.row("two").isr) == 2 and cluster.progress(2).can_remove


def test_a_removed_node_is_forgotten_after_an_unclean_election():
    cluster = ZonedBrokers("", "")
    cluster.create("t", assignment=((2, 1),))
    cluster.stop(1)
    cluster.copy()
    cluster.remove(2)
    cluster.start(1)
    cluster.apply(cluster.streams, ElectUnclean(*cluster.row("t").key, cluster.row("t").epoch))
    cluster.settle()
    assert (cluster.row("t").replicas, cluster.row("t").replication_factor) == ((1,), 2)


STEPS = ("join", "join", "create", "stop", "start", "drain", "reduce", "cancel", "remove", "plan", "plan", "copy")


def take_step(cluster, step, number, factors):
    node = sorted(cluster.places)[number % len(cluster.places)]
    is_live = node in cluster.topics.brokers
    drain = cluster.members.drain_of(node)
    if step == "join" and len(cluster.places) < 7:
        cluster.join("abc"[number % 3])
    elif step == "create" and set(cluster.layout.racks) & set(cluster.topics.brokers.keys()):
        name = f"t{len(factors)}"
        factors[name] = number % 3 + 1
        cluster.create(name, 4, factors[name])
    elif step in ("stop", "start") and is_live == (step == "stop"):
        getattr(cluster, step)(node)
    elif step in ("drain", "reduce") and set(cluster.layout.racks) - {node}:
        cluster.drain(node, reduces_replication=step == "reduce")
    elif step == "cancel" and drain:
        cluster.apply(cluster.members, CancelDrain(node))
    elif step == "remove" and drain and cluster.progress(node, reduces_replication=drain.reduces_replication).can_remove:
        cluster.remove(node)
    elif step in ("plan", "copy"):
        getattr(cluster, step)()


@settings(max_examples=60, deadline=None, derandomize=True)
@given(st.lists(st.tuples(st.sampled_from(STEPS), st.integers(0, 20)), min_size=15, max_size=60))
def test_any_history_ends_at_rest_with_every_partition_whole_and_spread(steps):
    cluster = ZonedBrokers("a")
    factors = {"first": 3}
    cluster.create("first", 5)
    for step, number in steps:
        take_step(cluster, step, number, factors)
        for row in cluster.topics.partitions:
            assert row.isr and set(row.in_sync) <= set(row.replicas) <= set(cluster.places)
            assert row.replication_factor == factors[cluster.topics.topics[row.topic].name]
    for node in cluster.places:
        cluster.start(node)
        if cluster.members.drain_of(node):
            cluster.drain(node, reduces_replication=True)
    cluster.settle()
    racks = cluster.layout.racks
    for row in cluster.topics.partitions:
        assert cluster.topics.has_leader(row) and not row.is_reassigning
        assert sorted(row.in_sync) == sorted(row.replicas) and set(row.replicas) <= set(racks)
        assert len(row.replicas) == min(row.replication_factor, len(racks))
        assert len({racks[node] for node in row.replicas}) == min(len(row.replicas), len(set(racks.values())))
    load = cluster.load()
    assert all(load[one] - load[other] <= 1 for one in racks for other in racks if racks[one] == racks[other])
