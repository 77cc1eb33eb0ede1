"""Reads how long work on a machine has waited for CPU, memory and I/O, and names the largest user of each resource.

The waiting times are Linux's pressure stall information (https://docs.kernel.org/accounting/psi.html). A *user* is what consumes
a resource: a workload, a process, another program, or the host of a virtual machine, which steals CPU time. *Foreign* programs
are those outside Loggos.

`values` is a sample of the node's metrics, by `Key(scope, name, metric)`. `programs` is a reading of the machine's processes, or
None if there is none.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from loggos.fleet.history.series import TEMPORARY, Key
from loggos.fleet.resources.records import User
from loggos.fleet.runner.programs import Programs

# For tests, which share their machine with each other: with this variable, a node records no pressure and no other programs.
IGNORE_VARIABLE: Final = "LOGGOS_IGNORE_PRESSURE"
_STEAL_FIELD: Final = 8  # of the first line of /proc/stat


def read_pressure(proc: Path, cores: int) -> tuple[dict[str, float], dict[str, float]]:
    """Return a machine's gauges, and its counters in seconds, by metric. What the kernel does not report is left out."""
    levels: dict[str, float] = {}
    counters: dict[str, float] = {}
    with suppress(OSError, ValueError, LookupError):
        words = (proc / "stat").read_text().partition("\n")[0].split()
        counters["steal"] = int(words[_STEAL_FIELD]) / os.sysconf("SC_CLK_TCK")
    for resource in ("cpu", "memory", "io"):
        with suppress(OSError, ValueError):
            some_line = (proc / "pressure" / resource).read_text().partition("\n")[0]  # "some avg10=... total=MICROSECONDS"
            counters[f"{resource}_stall"] = int(some_line.rpartition("total=")[2]) / 1e6
    if "cpu_stall" in counters:
        counters["cpu_stall"] += counters.get("steal", 0) / cores  # the kernel counts a task on a stolen core as running
    else:  # some distributions turn the pressure files off
        with suppress(OSError, ValueError, LookupError):
            load = float((proc / "loadavg").read_text().split()[0])
            # The load average stands in for the stall time. The load in excess of the cores is waiting, and is capped at a share
            # of 1.
            waiting_per_core = load / cores - 1
            levels["cpu_stall"] = min(max(waiting_per_core, 0), 1)
    return levels, counters


def foreign_use(node: int, values: Mapping[Key, float], programs: Programs | None) -> dict[Key, float]:
    """Return what programs outside Loggos use, given the other `values` of the node's sample."""
    if programs is None:
        return {}
    name = str(node)
    besides_tasks = values.get(Key("node", name, "memory"), 0) - values.get(Key("node", name, "task_memory"), 0)
    # The programs' total counts shared pages several times, so it is capped by the memory that is in use outside tasks.
    foreign_bytes = min(programs.foreign_bytes, besides_tasks)
    return {
        Key("node", name, "foreign_cpu"): programs.foreign_cores,
        Key("node", name, "foreign_memory"): max(foreign_bytes, 0),
    }


def largest_users(node: int, values: Mapping[Key, float], programs: Programs | None) -> dict[str, User]:
    """Return the largest user of each kind of the node's resources. Without `programs`, that cannot be known."""
    if programs is None:
        return {}
    candidates = _users(node, values, programs)
    for kind in ("cpu", "memory"):
        by_tasks = values.get(Key("node", str(node), f"task_{kind}"), 0)
        by_programs = sum(user.amount for user in candidates[kind] if user.kind == "program")
        # The rest is used by Loggos's own processes, by the tasks of other nodes on this machine, or by programs that cannot be
        # seen. A user with at most half of that amount is unlikely to be the cause, and is not named.
        unexplained = values.get(Key("node", str(node), kind), 0) - (by_tasks + by_programs)
        candidates[kind] = [user for user in candidates[kind] if user.amount > unexplained / 2]
    return {kind: max(users, key=lambda user: user.amount) for kind, users in candidates.items() if users}


def _users(node: int, values: Mapping[Key, float], programs: Programs) -> dict[str, list[User]]:
    """Return all known users of the node's CPU, memory and disk I/O."""
    users: dict[str, list[User]] = {"cpu": [], "memory": [], "io": []}
    for key, value in values.items():
        if key.scope == "service" and key.metric in ("cpu", "memory"):
            users[key.metric].append(User("process" if key.name == TEMPORARY else "workload", key.name, value))
    users["cpu"].append(User("host", "", values.get(Key("node", str(node), "steal"), 0)))
    users["cpu"] += [User("program", name, cores) for name, cores in programs.cores.items()]
    most_bytes = foreign_use(node, values, programs)[Key("node", str(node), "foreign_memory")]
    users["memory"] += [User("program", name, min(size, most_bytes)) for name, size in programs.memory_bytes.items()]
    for name, rate in programs.io_bytes_per_s.items():
        users["io"].append(User("program" if programs.is_io_foreign else "process", name, rate))
    return users
