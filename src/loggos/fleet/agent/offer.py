"""Works out what a node offers to tasks: its machine or its runner's cgroup, less a reservation (safety rule F10)."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from loggos.base.disk_ladder import DiskLadder
from loggos.fleet.agent.config import FleetConfig
from loggos.fleet.state.table_rows import NodeOffer
from loggos.host.disk import usable_bytes
from loggos.node.config import NodeConfig

RESERVED_CPU_MILLI: Final = 500  # for the node's own processes, but at most a quarter of the machine
RESERVED_MEMORY_MIB: Final = 1024  # likewise
_RESERVED_SHARE_MAX: Final = 4
FREE_INODES_MIN: Final = 5_000  # for a node to take tasks, or half of all; a small Python environment has as many files
RECOVERY_FACTOR: Final = 1.25  # a disk that was short needs this much more, so that the node does not flap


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


def own_membership(*, of_parents: bool = False, source: Path = Path("/proc/self/cgroup")) -> str:
    """Return the lines that name this process's cgroups, or their parents. They are empty on a system without cgroups."""
    with suppress(OSError):
        return "\n".join(line.rpartition("/")[0] if of_parents else line for line in source.read_text().splitlines())
    return ""


def machine_capacity(membership: str = "", cgroups: Path = Path("/sys/fs/cgroup")) -> Capacity:
    """Return the CPU and the memory that a process may use: the machine's, or less if a cgroup above it has a limit.

    `membership` is the text of its /proc/PID/cgroup, by default that of this process.
    """
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    cpu_milli = [1000 * cores]
    memory_bytes = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for directory in _directories(cgroups, membership or own_membership()):
        memory_bytes += _numbers(directory / "memory.max") + _numbers(directory / "memory.limit_in_bytes")
        quota = _numbers(directory / "cpu.max") or _numbers(directory / "cpu.cfs_quota_us", directory / "cpu.cfs_period_us")
        if len(quota) == 2:
            cpu_milli.append(1000 * quota[0] // quota[1])
    return Capacity(min(cpu_milli), min(memory_bytes) >> 20)


def _directories(cgroups: Path, membership: str) -> Iterator[Path]:
    """Yield the directories of a process's cgroups and of their ancestors, in version 1 and 2."""
    for line in membership.splitlines():
        _, controllers, path = line.split(":", 2)
        own = Path(path.lstrip("/"))
        yield from (cgroups / controllers / each for each in (own, *own.parents))


def _numbers(*files: Path) -> list[int]:
    """Return the positive numbers in cgroup files. A missing file, "max" and -1 all mean that there is no limit."""
    try:
        return [int(word) for file in files for word in file.read_text().split() if word.isdigit() and int(word)]
    except OSError:
        return []


def disk_shortage(directories: Iterable[str], was_short: bool, measure: Callable[[str], os.statvfs_result] = os.statvfs) -> str:
    """Return which of the directories has too little space for further tasks, or ""."""
    factor = RECOVERY_FACTOR if was_short else 1
    for directory in directories:
        with suppress(OSError):  # a start that fails on such a directory names the error, and moves its task
            volume = measure(directory)
            free_bytes = volume.f_bavail * volume.f_frsize
            if free_bytes < factor * DiskLadder.of(volume.f_blocks * volume.f_frsize).tasks:
                return f"{directory} has {free_bytes >> 20} MiB free"
            if volume.f_favail < factor * min(FREE_INODES_MIN, volume.f_files // 2):
                return f"{directory} has {volume.f_favail} inodes free"
    return ""


def disk_size_mib(directory: Path) -> int:
    """Return the size of the file system on which a directory is, or would be created."""
    for path in (directory, *directory.parents):
        with suppress(OSError):
            return usable_bytes(os.statvfs(path)) >> 20
    return 0


def node_offer(config: NodeConfig, section: FleetConfig, machine: Capacity, disk_mib: int = 0) -> NodeOffer:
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
        disk_mib=disk_mib,
    )
