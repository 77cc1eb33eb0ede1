"""Who reads which partition. Pure, and the same for the same members and partitions, in whatever order they came.

An assignor is given the topics that each member wants, how many partitions each topic has, and who has each partition now.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from heapq import heapify, heappop, heappush

from loggos.streams.topics.records import PartitionKey, TopicId

Subscriptions = Mapping[str, Collection[TopicId]]  # by member, sorted
Assignments = dict[str, list[PartitionKey]]
Assignor = Callable[[Subscriptions, Mapping[TopicId, int], Mapping[PartitionKey, str]], Assignments]


def assign_uniform(
    subscriptions: Subscriptions, partitions: Mapping[TopicId, int], owners: Mapping[PartitionKey, str]
) -> Assignments:
    """Each member has as many as the others, as far as they want the same; who has a partition keeps it where that allows."""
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
    _assign_unowned(sorted(free, key=lambda key: len(readers[key[0]])), assigned, subscriptions)  # those that few want come first
    _rebalance(assigned, readers)
    return assigned


def _assign_unowned(free: list[PartitionKey], assigned: Assignments, subscriptions: Subscriptions) -> None:
    """Each to who has the fewest of those that want it."""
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
    """Where members want different topics, a partition still goes to who has two fewer. Each move makes the sum of squares
    smaller, so it ends."""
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
    """Each member has a range of each topic that it wants: the same one of all topics that the same members want, so that they
    can be joined."""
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
