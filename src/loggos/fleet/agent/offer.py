"""Works out what a node offers to tasks: its machine or cgroup, less a reservation for the node itself (safety rule F10)."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from loggos.fleet.config import FleetConfig
from loggos.fleet.table_rows import NodeOffer
from loggos.node.config import NodeConfig

RESERVED_CPU_MILLI: Final = 500  # for the node's own processes, but at most a quarter of the machine
RESERVED_MEMORY_MIB: Final = 1024  # likewise
_RESERVED_SHARE_MAX: Final = 4


class Capacity(NamedTuple):
    """The CPU and the memory of a machine, or a share of them."""

    cpu_milli: int
    memory_mib: int

    def less_reservation(self) -> Capacity:
        """Return what is left for tasks."""
        return Capacity(
            self.cpu_milli - min(RESERVED_CPU_MILLI, self.cpu_milli // _RESERVED_SHARE_MAX),
            self.memory_mib - min(RESERVED_MEMORY_MIB, self.memory_mib // _RESERVED_SHARE_MAX),
        )


def machine_capacity(cgroups: Path = Path("/sys/fs/cgroup"), membership: Path = Path("/proc/self/cgroup")) -> Capacity:
    """Return the CPU and the memory that this process may use: the machine's, or less if a cgroup above it has a limit."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    cpu_milli = [1000 * cores]
    memory_bytes = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for directory in _own_cgroups(cgroups, membership):
        memory_bytes += _numbers(directory / "memory.max") + _numbers(directory / "memory.limit_in_bytes")
        quota = _numbers(directory / "cpu.max") or _numbers(directory / "cpu.cfs_quota_us", directory / "cpu.cfs_period_us")
        if len(quota) == 2:
            cpu_milli.append(1000 * quota[0] // quota[1])
    return Capacity(min(cpu_milli), min(memory_bytes) >> 20)


def _own_cgroups(cgroups: Path, membership: Path) -> Iterator[Path]:
    """Yield the directories of this process's cgroups and of their ancestors, in version 1 and 2."""
    with suppress(OSError):
        for line in membership.read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            own = Path(path.lstrip("/"))
            yield from (cgroups / controllers / each for each in (own, *own.parents))


def _numbers(*files: Path) -> list[int]:
    """Return the positive numbers in cgroup files. A missing file, "max" and -1 all mean that there is no limit."""
    try:
        return [int(word) for file in files for word in file.read_text().split() if word.isdigit() and int(word)]
    except OSError:
        return []


def node_offer(config: NodeConfig, section: FleetConfig, machine: Capacity) -> NodeOffer:
    """Return the offer of a node on a machine of this capacity. It lacks `limits`, which only the runner knows."""
    default = machine.less_reservation()
    place = config.place
    labels = {**section.labels, "node": str(config.id), "rack": place.rack, "zone": place.zone, "region": place.region}
    return NodeOffer(
        host=config.own_address[0],
        cpu_milli=round(1000 * section.cpu) or default.cpu_milli,
        memory_mib=section.memory_mib or default.memory_mib,
        gpus=section.gpus,
        labels=tuple(sorted((name, value) for name, value in labels.items() if value)),
        taints=tuple(sorted(section.taints)),
        proxy_port=section.proxy_port,
    )
