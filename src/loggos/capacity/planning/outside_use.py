"""Works out how much of each node's CPU and memory is taken by programs outside Loggos, and by the host of a virtual machine.

Capacity plans subtract this *outside use* from the node's *offer*: the CPU and the memory that the node makes available to the
cluster's tasks. The outside use is that of a median hour, or that of the last minutes if it is higher. So an hour of upgrading
packages does not distort a week's plans.
"""

from __future__ import annotations

from statistics import median_low
from typing import Final

from loggos.capacity.impact.inputs import Use
from loggos.capacity.planning.usage import OUTSIDE_METRICS, Usage
from loggos.fleet.agent.offer import Capacity
from loggos.fleet.history.series import Key

NEGLIGIBLE_SHARE: Final = 0.05  # Outside use below this share of an offer is ignored; the system's own services take less.
_MIB: Final = 1 << 20


def taken_from_offers(usage: Usage) -> dict[int, Use]:
    """Return, by node, the part of its offer that outside use takes. Nodes where that is negligible are left out."""
    taken = {}
    for row in usage.inputs.tables.nodes:
        offer = row.offer
        # CPU is in cores, and memory in bytes. "Foreign" is the use by other programs, and `steal` is the CPU that the host
        # withholds.
        cpu_total, foreign_cpu, steal, memory_total, foreign_memory = (
            _level(usage, Key("node", str(row.node), metric)) for metric in OUTSIDE_METRICS
        )
        # The most that the node could offer is the whole machine, less a reserve that no task gets.
        for_tasks = Capacity(round(1000 * cpu_total), round(memory_total / _MIB)).less_reservation()
        use = Use(
            _taken(1000 * (foreign_cpu + steal), offer.cpu_milli, for_tasks.cpu_milli),
            _taken(foreign_memory / _MIB, offer.memory_mib, for_tasks.memory_mib),
        )
        if use.cpu_milli or use.memory_mib:
            taken[row.node] = use
    return taken


def _level(usage: Usage, key: Key) -> float:
    """Return the median of a series over its hours, or over its latest samples if that is higher."""
    usual = [point.mean for point in usage.hourly.get(key, ())]
    latest = [point.mean for point in usage.recent.get(key, ())]
    if len(usual) <= 2:  # the hours of a young node are mostly its last minutes, whose load may have ended
        return median_low(latest or usual or [0.0])
    return max(median_low(usual), median_low(latest or [0.0]))


def _taken(outside: float, offered: float, most: float) -> float:
    """Return how much of what is `offered` the `outside` use takes, or 0 if that is negligible.

    The node could offer up to `most`. Outside use first fills the part of that which is not offered.
    """
    not_offered = max(most - offered, 0)
    taken = min(outside - not_offered, (1 - NEGLIGIBLE_SHARE) * offered)  # the kernel leaves the tasks a little
    return taken if taken > NEGLIGIBLE_SHARE * offered else 0.0
