"""Works out which clients hold the connections of a PostgreSQL database, and words the advice for freeing them.

The health check uses this when connections run short. A `Backend` is a row of pg_stat_activity. A task's connections have the
application_name "WORKLOAD task ID". Nothing here does I/O.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from math import ceil
from typing import Final

import msgspec

from loggos.databases.postgres.health.backends import Backend, admin_command, harmless, is_known_name, is_pooled_name, workload_of
from loggos.fleet.managed.postgres.names import KEEPER, SUPERUSER
from loggos.fleet.managed.views import ServiceConnections

HOLDERS_MAX: Final = 50  # A health report lists at most this many holders, which bounds its size.
NAMED_MAX: Final = 3  # A sentence names at most this many holders.


class Holder(msgspec.Struct, frozen=True):
    """A group of connections of one database user: those from one `workload`, or else those with the application_name `name`.

    Special characters in `user` and `name` are replaced by "_", so both can be shown, and used as LIKE patterns in a command.
    """

    user: str
    workload: str
    name: str
    count: int
    idle: int = 0
    blocked: int = 0  # the connections that wait for a lock
    of_one_task: int = 0  # the most connections that any one task has

    def __str__(self) -> str:
        if self.workload:
            client = self.workload
        elif self.name:
            client = f'"{self.name}" as {self.user}'
        else:
            client = f"an unnamed client as {self.user}"
        summary = f"{client} holds {self.count}"
        states = [f"{count} {state}" for count, state in ((self.idle, "idle"), (self.blocked, "blocked by locks")) if count]
        return f"{summary} ({', '.join(states)})" if states else summary


def holders_of(backends: Sequence[Backend]) -> tuple[Holder, ...]:
    """Return the holders of the clients' connections, the largest first."""
    groups: dict[tuple[str, str, str], list[Backend]] = defaultdict(list)
    for backend in backends:
        if backend.is_client:
            workload = workload_of(backend.name)
            name = "" if workload else harmless(backend.name)
            groups[harmless(backend.user), workload, name].append(backend)
    holders = [
        Holder(
            user=user,
            workload=workload,
            name=name,
            count=len(group),
            idle=sum(backend.state == "idle" for backend in group),
            blocked=sum(1 for backend in group if backend.lock),
            of_one_task=max(Counter(backend.name for backend in group).values()),
        )
        for (user, workload, name), group in sorted(groups.items())
    ]
    holders.sort(key=lambda holder: -holder.count)
    return tuple(holders[:HOLDERS_MAX])


def holders_sentence(holders: Sequence[Holder]) -> str:
    """Return a sentence that names the first holders and their numbers of connections."""
    return f"Of these, {'; '.join(map(str, holders[:NAMED_MAX]))}"


def freeing_remedy(database: str, holders: Sequence[Holder]) -> str:
    """Return how to close the connections of the largest holder, and how to keep them from running out again."""
    pooling = "Set `pool = true` for the database, and have the applications connect to $DATABASE_POOLED_URL"
    if any(is_pooled_name(holder.name) for holder in holders):
        pooling = "Have more of the applications connect to $DATABASE_POOLED_URL"
    prevention = f"{pooling}. Or shrink their own pools, run fewer replicas, or raise `settings.max_connections`"
    if not holders:
        return prevention
    largest = holders[0]
    is_mostly_blocked = 2 * largest.blocked > largest.count
    is_mostly_idle = 2 * largest.idle > largest.count
    if is_mostly_blocked:
        return f"Most of them wait for a lock, so end that first. `loggos db show {database}` says how"
    pattern = f"{largest.workload} task %" if largest.workload else largest.name
    condition = f"usename LIKE '{largest.user}' AND application_name LIKE '{pattern}'"
    if is_mostly_idle:
        effect = "the largest holder's idle connections"
        condition += " AND state = 'idle'"
    else:
        effect = "the largest holder's connections, and roll back their transactions"
    command = admin_command(database, f"SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE {condition}")
    return f"To close {effect}, run {command}. {prevention}"


def service_connections(holders: Sequence[Holder], replicas: Mapping[str, int]) -> tuple[ServiceConnections, ...]:
    """Return the connections of the services that use a database, given the replicas that each of them runs.

    Each result has the service's total, and the most connections that one of its replicas has.

    Some drivers send no application_name, and some programs send their own, so their connections lead to no workload. Those
    connections are divided evenly among the replicas of the services that have no named connection. The connections of a
    pool belong to no service, since further replicas do not add to them.
    """
    named = {name: [holder for holder in holders if holder.workload == name] for name in replicas}
    foreign = (holder for holder in holders if not holder.workload and not is_known_name(holder.name))
    # SUPERUSER and KEEPER are the users with which Loggos itself signs in, so their connections belong to no service.
    unnamed_connections = sum(holder.count for holder in foreign if holder.user not in (SUPERUSER, KEEPER))
    pooled = {holder.name.partition(" ")[0] for holder in holders if is_pooled_name(holder.name)}
    sharing_replicas = sum(count for name, count in replicas.items() if not named[name] and name not in pooled)
    services = []
    for name, count in sorted(replicas.items()):
        if named[name]:
            total = sum(holder.count for holder in named[name])
            per_replica = max(holder.of_one_task for holder in named[name])
        elif name in pooled:
            total = per_replica = 0
        elif count:
            total = unnamed_connections * count // sharing_replicas
            per_replica = ceil(unnamed_connections / sharing_replicas)
        else:
            continue
        services.append(ServiceConnections(name, total, per_replica))
    return tuple(services)
