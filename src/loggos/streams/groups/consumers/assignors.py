"""The server-side assignors, which decide which member reads which partition.

An assignor receives each member's subscribed topics, each topic's partition count, and each partition's current owner. It does no
I/O, and its result does not depend on the order in which members or topics appeared.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from heapq import heapify, heappop, heappush

from loggos.streams.topics.table_rows import PartitionKey, TopicId

Subscriptions = Mapping[str, Collection[TopicId]]  # topics by member id, sorted by member id
Assignments = dict[str, list[PartitionKey]]
Assignor = Callable[[Subscriptions, Mapping[TopicId, int], Mapping[PartitionKey, str]], Assignments]


def assign_uniform(
    subscriptions: Subscriptions, partitions: Mapping[TopicId, int], owners: Mapping[PartitionKey, str]
) -> Assignments:
    """Balance the partitions evenly, as far as subscriptions allow. Owners keep their partitions where balance permits."""
    assigned: Assignments = {member: [] for member in subscriptions}
    readers = {topic: [member for member in subscriptions if topic in subscriptions[member]] for topic in partitions}
    every = [(topic, number) for topic, count in sorted(partitions.items()) for number in range(count) if readers[topic]]
    quota, extra = divmod(len(every), max(len(subscriptions), 1))
    free = []
    for key in every:
        owner = owners.get(key, "")
        if owner in readers[key[0]] and len(assigned[owner]) < quota + (extra > 0):
            extra -= len(assigned[owner]) == quota
            assigned[owner].append(key)
        else:
            free.append(key)
    # partitions with few subscribers first
    _assign_unowned(sorted(free, key=lambda key: len(readers[key[0]])), assigned, subscriptions)
    _rebalance(assigned, readers)
    return assigned


def _assign_unowned(free: list[PartitionKey], assigned: Assignments, subscriptions: Subscriptions) -> None:
    """Give each partition in `free` to the member with the fewest partitions among those that subscribe to its topic."""
    waiting = [(len(keys), member) for member, keys in assigned.items()]
    heapify(waiting)
    for key in free:
        others = []
        while key[0] not in subscriptions[waiting[0][1]]:
            others.append(heappop(waiting))
        count, member = heappop(waiting)
        assigned[member].append(key)
        for each in (*others, (count + 1, member)):
            heappush(waiting, each)


def _rebalance(assigned: Assignments, readers: Mapping[TopicId, list[str]]) -> None:
    """Even out a consumer group's assignment in place, moving partitions to members that have at least two fewer.

    `assigned` has each member's partitions, and `readers` has the members that subscribe to each topic. Each move reduces the sum
    of the squared partition counts, so the loop terminates.
    """
    counts = [len(keys) for keys in assigned.values()]
    moved = max(counts, default=0) - min(counts, default=0) > 1
    while moved:
        moved = False
        for member in assigned:
            for key in list(assigned[member]):
                other = min(readers[key[0]], key=lambda name: len(assigned[name]))
                if len(assigned[member]) - len(assigned[other]) > 1:
                    assigned[member].remove(key)
                    assigned[other].append(key)
                    moved = True


def assign_range(
    subscriptions: Subscriptions, partitions: Mapping[TopicId, int], owners: Mapping[PartitionKey, str]
) -> Assignments:
    """Give each member a contiguous range of every topic that it subscribes to.

    Topics with the same subscribers and partition count are split in the same way, so that their records can be joined.
    """
    assigned: Assignments = {member: [] for member in subscriptions}
    for topic, count in sorted(partitions.items()):
        readers = [member for member in subscriptions if topic in subscriptions[member]]
        each, extra = divmod(count, max(len(readers), 1))
        first = 0
        for position, member in enumerate(readers):
            last = first + each + (position < extra)
            assigned[member] += [(topic, number) for number in range(first, last)]
            first = last
    return assigned


ASSIGNORS: Mapping[str, Assignor] = {"uniform": assign_uniform, "range": assign_range}
