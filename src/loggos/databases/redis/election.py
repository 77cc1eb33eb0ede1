"""What the launchers tell each other, and what follows from that. Nothing here does I/O.

A *term* is Sentinel's configuration epoch with the address of its primary. The highest term wins. A launcher stores a term before
it reports it, and a primary takes writes only while a majority has recently reported its term.

Sentinel begins a term by promoting a replica that has been in sync since its process started. It cannot do so after all have
restarted, because it knows only their former addresses, and Redis forgets its replication offset. So each volume records its
*position*, and the instance with the highest one *claims* a term, which the Sentinels are then started with.

A majority must confirm a term within PATIENCE_S after its primary has claimed it or was last in sync. Otherwise the others may
have continued in the former term, so its Redis stops, and the positions decide.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

import msgspec

from loggos.databases.redis.instance import Instance
from loggos.fleet.managed.views import QueueView

DOWN_AFTER_S: Final = 5  # of silence, after which Sentinel replaces a primary
LEASE_S: Final = 3  # for which a report confirms a term; a primary that is cut off stops before it is replaced
PATIENCE_S: Final = 15  # without a primary, for Sentinel or an absent member, before an instance claims a term
# Sentinel waits longer if Redis is starved of CPU (starvation.py).
STARVED_DOWN_AFTER_S: Final = 60  # while the primary's launcher reports that
# Afterwards, and if that launcher is silent. A standby can still be promoted then.
BUSY_DOWN_AFTER_S: Final = PATIENCE_S - LEASE_S
BUSY_S: Final = 30  # for which BUSY_DOWN_AFTER_S applies
_EPOCHS_AHEAD: Final = 1_000  # of the elections that Sentinel may be attempting


class Term(NamedTuple):
    """A configuration epoch, and its primary."""

    epoch: int = 0
    host: str = ""
    port: int = 0

    @property
    def address(self) -> tuple[str, int]:
        """Where its primary listens."""
        return self.host, self.port


class Position(NamedTuple):
    """How recent a volume's data is. The default is that of an empty one."""

    epoch: int = 0
    offset: int = 0


EMPTY: Final = Position()


class InstanceState(msgspec.Struct):
    """An instance's state. It contains no secret."""

    replica: int = 0
    volume: int = 0
    task: int = 0
    term: Term = Term()
    position: Position = EMPTY
    is_witness: bool = False  # no write since its position was acknowledged without a majority
    is_damaged: bool = False  # Redis cannot load its volume, so it counts as absent
    is_running: bool = False
    leads: bool = False  # its Redis is the primary of `term`
    needs_majority: bool = False  # it leads, and does not write alone
    is_linked: bool = False  # its Redis hears from the primary of `term`
    is_standby: bool = False  # it is in sync, and Sentinel may promote it
    is_starved: bool = False  # its Redis has recently waited for a CPU much of the time
    is_settled: bool = False  # its launcher has seen no recent sign of a change, and may sleep longer (pace.py)
    users: tuple[str, ...] = ()  # of the application
    # The rest is for the status.
    obstacle: str = ""  # why no instance claims a term
    wrote_ms: int = 0
    write_failure: str = ""
    disk_failure: str = ""
    lag_bytes: int | None = None
    used_bytes: int = 0
    limit_bytes: int = 0  # at which writes fail, or 0 if it evicts keys instead
    connections: int = 0
    queues: tuple[QueueView, ...] | None = None  # only in the znode, because the launcher's port asks for no password


def down_after_s(primary: InstanceState | None, calm_s: float) -> int:
    """Return how long Sentinel waits for a silent primary, if neither that nor the local Redis has been starved for `calm_s`."""
    if primary is not None and primary.is_starved:
        return STARVED_DOWN_AFTER_S
    return BUSY_DOWN_AFTER_S if calm_s < BUSY_S else DOWN_AFTER_S


def is_steady(instance: Instance, reports: Collection[InstanceState]) -> bool:
    """Return whether all members have reported, this one included, and are the primary and the standbys of one term."""
    has_all = len(reports) == len(instance.others) + 1
    has_one_term = len({report.term for report in reports}) == 1
    has_one_primary = sum(report.leads for report in reports) == 1
    return has_all and has_one_term and has_one_primary and all(report.leads or report.is_standby for report in reports)


def claim_obstacle(instance: Instance, reports: Collection[InstanceState]) -> str:
    """Return why the members that have reported, this one included, may lack the newest data, or ""."""
    name = instance.name
    sound = [report for report in reports if not report.is_damaged]
    replicas = {instance.own.replica, *(member.replica for member in instance.others), *instance.dormant}
    absent = sorted(replicas - {report.replica for report in sound})
    if not absent or sum(report.is_witness for report in sound) >= instance.majority:
        return ""
    if damaged := [report.replica for report in reports if report.is_damaged]:
        cause = f"Redis cannot load the files of replica {min(damaged)}: `loggos fleet logs {name}` says why."
        advice = f" To return to the last backup, run `loggos volume restore {name}`."
    else:
        cause = f"Replica {' or '.join(map(str, absent))} may have the newest data, so no other becomes the primary."
        advice = " To use that data, give it `replicas = 3` and three nodes until it is ready." if instance.dormant else ""
    removals = " and ".join(f"`loggos volume rm {name}/{replica} --start-empty`" for replica in absent)
    return f"{cause}{advice} To delete the data for good, run {removals}."


def may_claim(instance: Instance, own: InstanceState, others: Collection[InstanceState], waited_s: float) -> bool:
    """Return whether this instance begins a term, after `waited_s` without a sign of a primary."""
    reports = [own, *others]
    is_cold = len(others) == len(instance.others) and not any(report.is_running for report in reports)
    if claim_obstacle(instance, reports) or not (is_cold or waited_s >= PATIENCE_S):
        return False
    # Empty replicas may not know of each other yet, so only one of them may ever begin.
    is_entitled = own.position != EMPTY or own.replica == 0
    sound = (report for report in reports if not report.is_damaged)
    return is_entitled and own is max(sound, key=lambda report: (report.position, -report.replica))


def claimed_term(known: Term, address: tuple[str, int], wall_ms: int) -> Term:
    """Return a term that by the clock also outranks those on volumes which are not in use at present."""
    return Term(max(known.epoch + _EPOCHS_AHEAD, wall_ms), *address)
