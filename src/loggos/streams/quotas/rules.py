"""Quotas on the log, as a part of the machine (streams/machine.py), and which of them holds for whom. Pure.

A quota is for a user, for a client's id, for both, or for an address; or for each of these that has none of its own. Names, keys
and precedence are Apache Kafka's (org.apache.kafka.server.quota.ClientQuotaManager).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

from loggos.base.ids import Index, Stamps
from loggos.base.limits import QUOTAS_MAX
from loggos.base.state_machine import Command, CommandHandler, CommandRejectedError
from loggos.base.table import Record, Table


class EntityType(StrEnum):
    USER = "user"
    CLIENT = "client-id"
    ADDRESS = "ip"


class QuotaType(StrEnum):
    """What is limited, by each broker."""

    PRODUCED = "producer_byte_rate"
    CONSUMED = "consumer_byte_rate"
    TIME = "request_percentage"  # of one core
    CHANGES = "controller_mutation_rate"  # partitions made or dropped, a second
    CONNECTIONS = "connection_creation_rate"


DEFAULT_ENTITY: Final = ""  # in the place of a name: each one that has no quota of its own
Entity = tuple[tuple[str, str], ...]  # kinds with names, sorted


class Quota(Record, frozen=True):
    """`limits`: with their values, as text: a record holds no fractions."""

    entity: Entity
    limits: tuple[tuple[str, str], ...]


class ChangeQuota(Command, frozen=True, tag=60):
    entity: Entity
    told: tuple[tuple[str, str], ...]
    dropped: tuple[str, ...] = ()


class ClientIdentity(NamedTuple):
    user: str
    client: str
    address: str


class Quotas:
    """The table with its rule."""

    def __init__(self) -> None:
        self.quotas: Table[Entity, Quota] = Table(Quota, lambda quota: quota.entity)
        self.rules: Mapping[type[Command], CommandHandler] = {ChangeQuota: self._change}

    def _change(self, command: ChangeQuota, index: Index, stamps: Stamps) -> int:
        found = self.quotas.get(command.entity)
        if found is None and len(self.quotas) >= QUOTAS_MAX:
            raise CommandRejectedError(f"there are {QUOTAS_MAX} quotas: drop some")
        limits = {**dict(found.limits if found is not None else ()), **dict(command.told)}
        kept = tuple(sorted([(name, value) for name, value in limits.items() if name not in command.dropped]))
        if kept:
            self.quotas.put(Quota(command.entity, kept))
        elif found is not None:
            self.quotas.drop(command.entity)
        return len(kept)

    def limit(self, limit: QuotaType, identity: ClientIdentity) -> tuple[float, Entity] | None:
        """How much of it this one may have a second, and with whom it shares that; None: as much as it likes."""
        for entity in _entities(limit, identity):
            quota = self.quotas.get(entity)
            for name, value in quota.limits if quota is not None else ():
                if name == limit:
                    names = {
                        EntityType.USER: identity.user,
                        EntityType.CLIENT: identity.client,
                        EntityType.ADDRESS: identity.address,
                    }
                    return float(value), tuple([(kind, names[EntityType(kind)]) for kind, _ in entity])
        return None


def _entities(limit: QuotaType, identity: ClientIdentity) -> Iterator[Entity]:
    """Whose quota counts, the nearest first."""
    if limit is QuotaType.CONNECTIONS:
        yield from (((EntityType.ADDRESS, name),) for name in (identity.address, DEFAULT_ENTITY))
        return
    for user in (identity.user, DEFAULT_ENTITY):
        for client in (identity.client, DEFAULT_ENTITY):
            yield (EntityType.CLIENT, client), (EntityType.USER, user)
        yield ((EntityType.USER, user),)
    for client in (identity.client, DEFAULT_ENTITY):
        yield ((EntityType.CLIENT, client),)
