"""A broker: what one data process does for streams, whatever its clients speak. It keeps the partitions that it has a replica of,
follows what the log says of them, and is linked to the other brokers.

Must not know: Kafka's messages.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, ClassVar, Protocol

from loggos.base.errors import NotReadyError, OverloadedError
from loggos.base.ids import NODE_ID_MAX, Index
from loggos.base.limits import LEADER_CHANGE_MS, PARTITION_REVIEW_MS, STREAMS_REMOVED_TOGETHER
from loggos.base.machine import Command, Outcome
from loggos.base.ports import World
from loggos.node.config import NodeConfig
from loggos.node.followers import Listening
from loggos.node.members.machine import MembersMachine
from loggos.node.members.registration import Registration
from loggos.node.remote.client import RemoteLog
from loggos.streams.errors import Code, Wrong
from loggos.streams.groups.coordinator import Coordinator
from loggos.streams.log.store import Store
from loggos.streams.machine import STREAMS, StreamsMachine
from loggos.streams.replicas.copy import Copy
from loggos.streams.replicas.following import Following
from loggos.streams.replicas.link import Link
from loggos.streams.replicas.pace import Pace, rates
from loggos.streams.replicas.partition import Partition
from loggos.streams.replicas.wire import PROTOCOL, Hello
from loggos.streams.topics.defaults import topic_defaults
from loggos.streams.topics.planning import Wanted, new_topic
from loggos.streams.topics.records import TOPIC_ID_BYTES, PartitionKey, Replica, Topic
from loggos.streams.topics.rules import DATA, CreateTopic
from loggos.streams.topics.settings import settings_of
from loggos.streams.transactions.coordinator import TransactionCoordinator

REPLICAS = "replicas"  # the protocol between brokers, among the addresses of a part


class Locks(Protocol):
    """Of coordination (app/locks.py)."""

    def bind(self, path: bytes, token: int, holder: bytes, answer: Callable[[bool | None], None]) -> None: ...


class Site(Protocol):
    """The data process, as a broker finds it (app/services.py has one)."""

    @property
    def config(self) -> NodeConfig: ...
    @property
    def section(self) -> Any: ...
    @property
    def world(self) -> World: ...
    @property
    def log(self) -> RemoteLog: ...
    @property
    def machine(self) -> Any: ...
    @property
    def members(self) -> MembersMachine: ...
    @property
    def registration(self) -> Registration: ...
    @property
    def locks(self) -> Locks: ...
    async def ask(self, command: Command) -> Outcome | None: ...


class Links(dict[int, Link]):
    """By node, made when they are asked for."""

    def __init__(self, make: Callable[[int], Link]) -> None:
        self._make = make

    def __missing__(self, node: int) -> Link:
        link = self[node] = self._make(node)
        return link


class Broker(Listening):
    """`await open()` first. Implements the homes of partitions and followings."""

    PARTITION: ClassVar[type[Partition]] = Partition

    def __init__(self, site: Site) -> None:
        self.site = site
        self.node, self.clock = site.config.id, site.world.clock
        self.machine: StreamsMachine = site.machine
        self.topics = self.machine.topics
        self.groups = Coordinator(site)
        self.store = Store(site.world)
        self.partitions: dict[PartitionKey, Partition] = {}
        self.links = Links(self._link)
        self._followings: dict[Following, None] = {}
        self._changed = self.topics.partitions.watch()
        self._brokers = self.topics.brokers.watch()
        self._told, self._retold = self.topics.topics.watch(), self.topics.told.watch()
        self._part = 0
        self.transactions = TransactionCoordinator(self)
        self._to_feed: dict[Partition, None] = {}
        self._pace = Pace()
        self._is_sweep_wanted = self._is_sweeping = False
        self.full: dict[int, None] = {}  # nodes whose disks have no room, as far as this one has heard

    async def open(self) -> None:
        """OSError, StorageError: what lies here cannot be used."""
        await self.store.open()
        for key in self.store.partitions():
            # Without a quorum this node may not know the topic yet, and retention must not apply default settings to it.
            self.store.log(*key).detach()
        self.store.on_written = self._written
        self.site.log.follow(STREAMS, self)
        self._look_at_all()
        self._sweep_soon()
        self.site.world.loop.call_later(PARTITION_REVIEW_MS / 1000, self._review)

    # --- the cell's log ------------------------------------------------------------------------------------------------------

    def is_attended(self) -> bool:
        return True

    def batch_done(self, index: Index) -> None:
        if self._part != self.site.registration.epoch or self._retold:
            self._look_at_all()
        elif self._changed or self._brokers or self._told:
            told = [topic for topic in map(self.topics.topics.get, self._told) if topic is not None]
            keys = dict.fromkeys([(topic.id, number) for topic in told for number in range(topic.partitions)])
            has_news = bool(self._brokers)
            keys.update(self._changed)
            self._forget_changes()
            self._look_at(list(keys))
            for partition in self.partitions.values() if has_news else ():
                partition.review()
        self.transactions.look()

    def restored(self) -> None:
        self._look_at_all()
        self.transactions.look_at_all()

    def _forget_changes(self) -> None:
        for changed in (self._changed, self._brokers, self._told, self._retold):
            changed.clear()

    def _look_at_all(self) -> None:
        if self._part != self.site.registration.epoch:
            self._part = self.site.registration.epoch
            for following in self._followings:
                following.welcome()
        self._forget_changes()
        self._look_at(list(dict.fromkeys([*self.partitions, *self.topics.partitions.keys()])))

    def _look_at(self, keys: list[PartitionKey]) -> None:
        defaults = topic_defaults(self.topics.told, self.node)
        for key in keys:
            row, partition = self.topics.partitions.get(key), self.partitions.get(key)
            if row is None or self.node not in row.replicas:
                if partition is not None:
                    partition.left()
                    del self.partitions[key]
                    self._sweep_soon()
                continue
            if partition is None:
                partition = self.partitions[key] = self.PARTITION(self, row, self.store.log(*key), 1)
            settings = settings_of((*defaults, *self.topics.topics[row.topic].settings))
            replication_factor = len(row.replicas) - len(row.adding)  # a reassignment must not stop writes while it copies
            partition.in_sync_min = min(settings.min_insync_replicas, replication_factor)
            partition.log.settings = settings
            partition.changed(row, self._part)
            if row.start > partition.log.start:
                self.store.delete_before(partition.log, row.start)
            self.transactions.look_in(key)
        for following in self._followings if keys else ():
            following.look()

    def _sweep_soon(self) -> None:
        """Remove the files of partitions that this node has no replica of. What this copy of the log says may be old, so the cell
        is asked first."""
        self._is_sweep_wanted = True
        if not self._is_sweeping:
            self._is_sweeping = True
            self.site.world.spawner.spawn(self._sweep(), "sweep-partitions")

    async def _sweep(self) -> None:
        """One sweep runs at a time, however many partitions are deleted."""
        while self._is_sweep_wanted:
            self._is_sweep_wanted = False
            if await self._catch_up_with_log():
                await self._remove_unassigned()
            else:
                self._is_sweep_wanted = True
                await asyncio.sleep(PARTITION_REVIEW_MS / 1000)
        self._is_sweeping = False

    async def _catch_up_with_log(self) -> bool:
        answer: asyncio.Future[bool] = self.site.world.loop.create_future()
        self.when_current(lambda is_current: None if answer.done() else answer.set_result(is_current))
        return await answer

    async def _remove_unassigned(self) -> None:
        keys = [key for key in self.store.partitions() if not self._is_assigned(key)]
        for first in range(0, len(keys), STREAMS_REMOVED_TOGETHER):
            some = keys[first : first + STREAMS_REMOVED_TOGETHER]
            await self.store.remove_all([key for key in some if not self._is_assigned(key)])  # one may have come back

    def _is_assigned(self, key: PartitionKey) -> bool:
        row = self.topics.partitions.get(key)
        return key in self.partitions or (row is not None and self.node in row.replicas)

    def _review(self) -> None:
        """What was proposed and came to nothing is proposed again."""
        self.site.world.loop.call_later(PARTITION_REVIEW_MS / 1000, self._review)
        self.store.look()
        self._look_at_own_room()
        for link in self.links.values():
            link.look()
        for partition in self.partitions.values():
            partition.check_followers()
            partition.review()
        self.transactions.review()

    @property
    def level(self) -> int:
        return self.site.log.level

    def propose(self, command: Command, answer: Callable[[Outcome | None], None]) -> None:
        try:
            self.site.log.propose(STREAMS, command.encoded(), answer)
        except (NotReadyError, OverloadedError):
            answer(None)

    def when_current(self, then: Callable[[bool], None]) -> None:
        self.site.log.read_barrier(lambda index: then(index is not None))

    # --- other brokers -------------------------------------------------------------------------------------------------------

    def hello(self) -> Hello:
        cell, own = self.site.config.cell, self.site.registration
        return Hello(PROTOCOL, cell, self.node, own.directory, self.store.is_full, own.epoch, starts_inside_batches=True)

    def following(self) -> Following:
        """For a connection from another broker."""
        following = Following(self, lambda gone: self._followings.pop(gone, None) and None)
        self._followings[following] = None
        return following

    def _link(self, node: int) -> Link:
        assert 0 < node <= NODE_ID_MAX and node != self.node
        return Link(
            self.site.world,
            node,
            lambda: self.address_of(node, REPLICAS),
            self.hello,
            self._reached,
            self._welcomed,
            self._held_back,
        )

    def address_of(self, node: int, protocol: str) -> tuple[str, int] | None:
        part = self.site.members.parts.get((node, DATA))
        for address in part.addresses if part is not None and not part.is_fenced else ():
            if address.protocol == protocol:
                host, _, port = address.at.rpartition(":")
                return host.strip("[]"), int(port)
        return None

    def has_just_lost(self, node: int) -> bool:
        """Did that broker hang up a moment ago? Its partitions are about to get other leaders."""
        lost_s = self.links[node].lost_s if node in self.links else None
        return lost_s is not None and self.clock.monotonic() - lost_s < LEADER_CHANGE_MS / 1000

    def _reached(self, replica: Replica, copy: Copy, end: int) -> None:
        partition = self.partitions.get(copy.place.key)
        if partition is not None and partition.leading is not None and partition.leading.epoch == copy.place.epoch:
            partition.reached(replica, end)

    def _held_back(self, node: int, copy: Copy, size: int) -> float:
        """How many seconds replicas there that catch up have to wait, now that one has got so much."""
        partition = self.partitions.get(copy.place.key)
        if partition is None or node in partition.row.in_sync:
            return 0.0
        return self._pace.wait_s(rates(self.topics, copy.log.settings, partition.row, node), size, self.clock.monotonic())

    def _welcomed(self, link: Link) -> None:
        self._told_of_room(link.node, is_full=link.is_full)

    def _told_of_room(self, node: int, *, is_full: bool) -> None:
        """A disk has got full, or has room again: it may hold up others no more, or take part again."""
        if is_full != (node in self.full):
            if is_full:
                self.full[node] = None
            else:
                del self.full[node]
            for partition in self.partitions.values():
                partition.review()

    def _look_at_own_room(self) -> None:
        if self.store.is_full != (self.node in self.full):
            self._told_of_room(self.node, is_full=self.store.is_full)
            for following in self._followings:
                following.welcome()

    def _written(self) -> None:
        for following in self._followings:
            following.flushed()
        self._look_at_own_room()

    def feed_soon(self, partition: Partition) -> None:
        if not self._to_feed:
            self.site.world.loop.call_soon(self._feed)
        self._to_feed[partition] = None

    def _feed(self) -> None:
        fed, self._to_feed = self._to_feed, {}
        for partition in fed:
            partition.feed()

    # --- what changes the log ------------------------------------------------------------------------------------------------

    def racks(self) -> dict[int, str]:
        """Return the rack of every broker of the cluster, including those that are down or shutting down."""
        config = self.site.config
        racks = {broker.node: "" for broker in self.topics.brokers}
        for part in self.site.members.parts:
            is_member = str(part.node) in config.voters or str(part.node) in config.learners
            if part.kind == DATA and (is_member or part.node in racks):
                racks[part.node] = part.place.rack if part.place is not None else ""
        return racks

    async def create_topic(self, wanted: Wanted, *, only_check: bool = False) -> CreateTopic:
        """Gives how it was made. Wrong: it was not, or nobody knows."""
        section, racks = self.site.section, self.racks()
        partitions = section.partitions if wanted.partitions is None else wanted.partitions
        copies = min(section.copies, len(racks)) if wanted.copies is None else wanted.copies
        wanted = wanted._replace(partitions=partitions, copies=copies)
        commands = new_topic(self.topics, racks, wanted, self.site.world.entropy.token(TOPIC_ID_BYTES))
        if not only_check:
            await self.do(commands, Code.TOPIC_ALREADY_EXISTS)
        assert isinstance(commands[0], CreateTopic)
        return commands[0]

    async def do(self, commands: Sequence[Command], refused: Code) -> None:
        """Propose them, one after another. Wrong: one was `refused`, or nobody knows what became of it."""
        for command in commands:
            outcome = await self.site.ask(command)
            if outcome is None:
                raise Wrong(Code.REQUEST_TIMED_OUT, "nobody knows yet whether it was done: look, and try again")
            if not outcome.is_done:
                raise Wrong(refused, outcome.why)

    # --- for clients ---------------------------------------------------------------------------------------------------------

    def partition(self, topic: Topic | None, number: int) -> Partition | None:
        """This node's replica; None: it has none."""
        return self.partitions.get((topic.id, number)) if topic is not None else None
