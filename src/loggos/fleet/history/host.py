"""Reads the CPU, the memory and the disk of the machine. Without /proc there is only the disk."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from pathlib import Path

from loggos.fleet.history.sampler import Reading
from loggos.fleet.history.series import Key

_BUSY_FIELDS = (0, 1, 2, 5, 6)  # of /proc/stat: user, nice, system, irq and softirq


def read_host(node: int, data: Path, now_s: float, proc: Path = Path("/proc")) -> Reading:
    """Return the machine's values as series of `node`, whose data directory is `data`. This blocks while the disk hangs."""
    levels: dict[str, float] = {}
    counters: dict[str, float] = {}
    with suppress(OSError):
        disk = shutil.disk_usage(data)
        levels.update(disk=disk.used, disk_total=disk.used + disk.free)  # without the blocks that only root may use
    with suppress(OSError, ValueError, LookupError):
        total, *cores = [line.split()[1:] for line in (proc / "stat").read_text().splitlines() if line.startswith("cpu")]
        counters["cpu"] = sum(int(total[field]) for field in _BUSY_FIELDS) / os.sysconf("SC_CLK_TCK")
        levels["cpu_total"] = len(cores)
    with suppress(OSError, ValueError, LookupError):
        kib = {words[0]: int(words[1]) for words in map(str.split, (proc / "meminfo").read_text().splitlines())}
        levels.update(memory=(kib["MemTotal:"] - kib["MemAvailable:"]) << 10, memory_total=kib["MemTotal:"] << 10)

    def keyed(values: dict[str, float]) -> dict[Key, float]:
        return {Key("node", str(node), metric): value for metric, value in values.items()}

    return Reading(now_s, keyed(levels), keyed(counters))
