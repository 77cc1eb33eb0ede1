"""Runs random fault schedules on the consensus harness.

A seed determines a schedule of dropped, duplicated and reordered messages, partitions, crashes, wiped or slow disks, and
snapshots. When the faults end, the cluster must make progress. `ChangingChaos` also changes the membership.
"""

from __future__ import annotations

from collections import Counter
from typing import Any

from loggos.base.ids import Incarnation, NodeId
from loggos.consensus.engine import Engine, EngineLimits
from loggos.consensus.paxos.engine import Paxos
from tests.consensus.harness import BrokenRule, Node, World

SMALL = EngineLimits(in_flight_slots=4, window_slots=8, entries_bytes=64, read_rounds=3, read_waiting=16)


class Chaos:
    """One random schedule of faults and client requests. Each action returns whether it could be performed."""

    def __init__(
        self,
        seed: int,
        *,
        voters: int = 3,
        learners: int = 0,
        engine: type[Engine] = Paxos,
        bounds: EngineLimits = SMALL,
        loss: float = 0.05,
        wipes: bool = True,
    ) -> None:
        ids = range(1, voters + 1)
        learner_ids = range(voters + 1, voters + learners + 1)
        self.world = World(seed, ids, learner_ids, engine=engine, bounds=bounds, eager_disk=False)
        self.random = self.world.random
        self.loss = loss
        self.wipes = wipes
        self.voters = voters
        self.life = 1
        self.lost: NodeId | None = None  # the voter that was wiped last; the cluster tolerates one wiped voter at a time
        self.counter = 0
        self.events: Counter[str] = Counter()
        actions = [
            (400, self.deliver), (120, self.persist), (60, self.tick), (80, self.propose), (15, self.read),
            (2, self.crash), (8, self.restart), (3, self.compact), (2, self.cut), (4, self.heal), (3, self.carry),
            (1, self.break_link), (1, self.wipe), (1, self.step_down),
        ]  # fmt: skip
        self.actions = [action for _, action in actions]
        self.weights = [weight for weight, _ in actions]

    def run(self, steps: int) -> Counter[str]:
        for action in self.random.choices(self.actions, self.weights, k=steps):
            if action():
                self.events[action.__name__] += 1
        self.demand_progress()
        return self.events

    def node(self) -> Node | None:
        return self.random.choice(list(self.world.nodes.values())) if self.world.nodes else None

    def deliver(self) -> bool:
        network = self.world.network
        if not network:
            return False
        position = 0 if self.random.random() < 0.7 else self.random.randrange(len(network))
        # Sometimes the packet stays in the network, so that it is delivered again.
        packet = network.pop(position) if self.random.random() > 0.03 else network[position]
        if self.random.random() >= self.loss:
            self.world.deliver(packet)
        if len(network) > 500:
            del network[: len(network) // 2]
        return True

    def persist(self) -> bool:
        node = self.node()
        if node is None or not node.unpersisted:
            return False
        node.persist(self.random.randrange(1, 4))
        node.pump()
        return True

    def tick(self) -> bool:
        self.world.tick(self.random.choice([1, 5, 10, 10, 20, 50]))
        return True

    def propose(self) -> bool:
        for node in list(self.world.nodes.values()):
            if node.engine.can_propose():
                self.counter += 1
                return self.world.propose(node, b"%d-%s" % (self.counter, b"x" * self.random.randrange(30)))
        return False

    def read(self) -> bool:
        node = self.node()
        if node is not None:
            self.world.request_read(node)
        return node is not None

    def crash(self) -> bool:
        node = self.node()
        if node is None or len(self.world.disks) - len(self.world.nodes) > self.voters // 2:
            return False
        self.world.crash(node.node)
        if self.random.random() < 0.5:  # Some of the pending writes reach the disk.
            for _ in range(self.random.randrange(len(node.unpersisted) + 1)):
                node.disk.persist(node.unpersisted.popleft())
            node.disk.persist_torn(list(node.unpersisted), self.random.randrange(4))
        return True

    def restart(self) -> bool:
        down = [node for node in self.world.disks if node not in self.world.nodes]
        if not down:
            return False
        self.world.start(self.random.choice(down))
        self.readmit()
        return True

    def readmit(self) -> None:
        """Report the current incarnation of each wiped node to every engine, as real drivers do."""
        for node, disk in self.world.disks.items():
            if disk.incarnation != 1:
                for peer in self.world.nodes.values():
                    peer.engine.admit(node, disk.incarnation)

    def compact(self) -> bool:
        node = self.node()
        if node is None or node.unpersisted:
            return False
        node.compact(keep=self.random.randrange(3))
        return True

    def cut(self) -> bool:
        nodes = list(self.world.disks)
        one, other = self.random.sample(nodes, 2)
        if self.random.random() < 0.5:
            self.world.isolate(one)
        else:
            self.world.cut[(one, other)] = True
        return True

    def heal(self) -> bool:
        self.world.cut.clear()
        return True

    def carry(self) -> bool:
        found = bool(self.world.snapshots)
        self.world.carry_snapshots()
        return found

    def break_link(self) -> bool:
        one, other = self.random.sample(list(self.world.disks), 2)
        for node, lost in ((one, other), (other, one)):
            if node in self.world.nodes:
                self.world.nodes[node].engine.peer_lost(lost)
                self.world.nodes[node].pump()
        return True

    def step_down(self) -> bool:
        node = self.node()
        if node is not None:
            node.engine.step_down("chaos")
            node.pump()
        return node is not None

    def wipe(self) -> bool:
        """Wipe a random voter's disk, but only if all nodes are up and the previously wiped voter has rejoined."""
        if not self.wipes or not self.rejoined() or len(self.world.nodes) < len(self.world.disks):
            return False
        victim = self.random.randrange(1, self.voters + 1)
        self.life += 1
        self.lost = NodeId(victim)
        self.world.crash(victim)
        self.world.wipe(victim, 1000 + self.life)
        return True

    def rejoined(self) -> bool:
        if self.lost is None:
            return True
        incarnation: Incarnation = self.world.disks[self.lost].incarnation
        current = [node.engine.membership.voters[self.lost].incarnation == incarnation for node in self.world.nodes.values()]
        return all(current) and len(current) == len(self.world.disks)

    def until_it_takes_batches(self) -> Node:
        """Run until the leader can accept another proposal, and return the leader.

        This can take a long retransmission backoff, which grows when responses are slow. A real connection loses messages only by
        breaking, which resets the backoff, but the harness drops them silently.
        """
        for _ in range(2 * SMALL.retransmit_backoff_ms // 10):
            leader = self.world.elect()
            if leader.engine.can_propose():
                break
            self.world.run(10)
        return leader

    def recover(self) -> None:
        """End all faults, and give the cluster time to recover."""
        world = self.world
        world.cut.clear()
        world.eager_disk = True
        for node in world.disks:
            if node not in world.nodes:
                world.start(node)
        self.readmit()
        for node in world.nodes.values():
            node.persist()
            node.pump()
        world.flush()
        world.run(3_000)

    def demand_progress(self) -> None:
        """End all faults, and check that a leader is elected, that a write reaches every node, and that all states converge."""
        world = self.world
        self.recover()
        leader = self.until_it_takes_batches()
        self.counter += 1
        if not world.propose(leader, b"%d-end" % self.counter):
            raise BrokenRule("progress: the leader does not take a batch")
        world.run(1_000)
        if not self.rejoined() or any(node.state[-1:] != [b"%d-end" % self.counter] for node in world.nodes.values()):
            world.run(SMALL.fetch_timeout_ms)  # a node that has seen slow replies waits up to this long for a lost one
        world.check_converged()
        if not self.rejoined():
            raise BrokenRule(f"progress: voter {self.lost} does not become a voter again")
        if leader.state[-1:] != [b"%d-end" % self.counter]:
            raise BrokenRule("progress: the last batch is not applied")


class ChangingChaos(Chaos):
    """A schedule on five nodes in which leaders add, promote, demote and remove members, themselves included.

    Removed nodes keep running. With `wipes`, one node loses its data at any time, so at least three voters must remain.
    """

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, voters=3, learners=2, **options)
        self.voters_min = 3 if self.wipes else 1
        self.lost = self.random.choice(list(self.world.disks))
        self.actions += [self.change, self.deliver, self.persist]  # five nodes have more messages and writes than three
        self.weights += [20, 300, 150]

    def change(self) -> bool:
        leaders = [node for node in self.world.nodes.values() if node.engine.can_change_members()]
        if not leaders:
            return False
        leader = self.random.choice(leaders)
        voters = leader.engine.membership.voters.keys() ^ {self.random.choice(list(self.world.disks))}
        learners = [node for node in self.world.disks if node not in voters and self.random.random() < 0.8]
        is_proposed = len(voters) >= self.voters_min and leader.engine.change_members(voters, learners, b"", b"")
        leader.pump()
        return is_proposed

    def tick(self) -> bool:
        self.readmit()
        return super().tick()

    def wipe(self) -> bool:
        if not self.wipes or self.lost not in self.world.nodes:
            return False
        self.life += 1
        self.world.crash(self.lost)
        self.world.wipe(self.lost, 1000 + self.life)
        return True

    def rejoined(self) -> bool:
        return self.lost not in self.world.elect().engine.membership.voters or super().rejoined()

    def recover(self) -> None:
        """Also take the removed nodes back as learners, so that every node must converge."""
        super().recover()
        leader = self.until_it_takes_batches()
        if not leader.engine.change_members(leader.engine.membership.voters, self.world.disks, b"", b""):
            raise BrokenRule("progress: the leader does not add learners")
        self.readmit()
        self.world.run(3_000)
