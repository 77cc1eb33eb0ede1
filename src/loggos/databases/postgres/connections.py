"""Finds the clients that hold the connections of a PostgreSQL, and the command that frees them. This module is pure."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from math import ceil
from typing import Final

import msgspec

from loggos.databases.postgres.backends import Backend, admin_command, harmless, is_known_name, workload_of
from loggos.fleet.managed.postgres.names import KEEPER, SUPERUSER
from loggos.fleet.managed.views import ServiceConnections

HOLDERS_MAX: Final = 50  # in one report, which bounds its size
NAMED_MAX: Final = 3  # in one sentence


class Holder(msgspec.Struct, frozen=True):
    """The connections of one user from one `workload`, or else with one application_name. Both texts are `harmless`."""

    user: str
    workload: str
    name: str
    count: int
    idle: int = 0
    blocked: int = 0  # wait for a lock
    of_one_task: int = 0  # the most

    def __str__(self) -> str:
        who = self.workload or (f'"{self.name}" as {self.user}' if self.name else f"an unnamed client as {self.user}")
        states = [f"{count} {state}" for count, state in ((self.idle, "idle"), (self.blocked, "blocked by locks")) if count]
        return f"{who} holds {self.count} ({', '.join(states)})" if states else f"{who} holds {self.count}"


def holders_of(backends: Sequence[Backend]) -> tuple[Holder, ...]:
    """Return the holders of the clients' connections, the largest first."""
    groups: dict[tuple[str, str, str], list[Backend]] = defaultdict(list)
    for each in (each for each in backends if each.is_client):
        workload = workload_of(each.name)
        groups[harmless(each.user), workload, "" if workload else harmless(each.name)].append(each)
    holders = []
    for key, group in sorted(groups.items()):
        idle = sum(each.state == "idle" for each in group)
        blocked = sum(bool(each.lock) for each in group)
        of_one_task = max(Counter(each.name for each in group).values())
        holders.append(Holder(*key, len(group), idle, blocked, of_one_task))
    return tuple(sorted(holders, key=lambda each: -each.count)[:HOLDERS_MAX])


def holders_sentence(holders: Sequence[Holder]) -> str:
    """Return the largest holders in words."""
    return f"Of these, {'; '.join(map(str, holders[:NAMED_MAX]))}"


def freeing_remedy(database: str, holders: Sequence[Holder]) -> str:
    """Return how to close the connections of the largest holder, and how to keep them from running out again."""
    lasting = "Shrink the applications' pools, run fewer replicas, or raise `settings.max_connections`"
    if not holders:
        return lasting
    largest = holders[0]
    if 2 * largest.blocked > largest.count:
        return f"Most of them wait for a lock, so end that first. `loggos db show {database}` says how"
    pattern = f"{largest.workload} task %" if largest.workload else largest.name
    condition = f"usename LIKE '{largest.user}' AND application_name LIKE '{pattern}'"
    if 2 * largest.idle > largest.count:
        effect = "the largest holder's idle connections"
        condition += " AND state = 'idle'"
    else:
        effect = "the largest holder's connections, and roll back their transactions"
    command = admin_command(database, f"SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE {condition}")
    return f"To close {effect}, run {command}. {lasting}"


def service_connections(holders: Sequence[Holder], replicas: Mapping[str, int]) -> tuple[ServiceConnections, ...]:
    """Return the connections of the services that use a database, given the replicas that each of them runs.

    Some drivers send no name, and some programs their own. The replicas of the services without a named connection share those.
    """
    named = {name: [each for each in holders if each.workload == name] for name in replicas}
    foreign = (each for each in holders if not each.workload and not is_known_name(each.name))
    unnamed = sum(each.count for each in foreign if each.user not in (SUPERUSER, KEEPER))
    sharing = sum(count for name, count in replicas.items() if not named[name])
    found = []
    for name, count in sorted(replicas.items()):
        if own := named[name]:
            found.append(ServiceConnections(name, sum(each.count for each in own), max(each.of_one_task for each in own)))
        elif count:
            found.append(ServiceConnections(name, unnamed * count // sharing, ceil(unnamed / sharing)))
    return tuple(found)
