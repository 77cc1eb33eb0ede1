"""How a shim holds its task to its limits: through a cgroup, or else by measuring the task's processes every second.

Polling enforces memory and the number of processes, up to a second late. It has neither CPU weights nor quotas.
RLIMIT_AS is not used, because programs map far more memory than they touch.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from typing import Final

from loggos.fleet.runner.cgroups import Cgroup
from loggos.fleet.runner.interface import Launch
from loggos.fleet.runner.priorities import BUILD_CPU_MILLI, build_priority, weight_milli
from loggos.fleet.runner.processes import descendants, proportional_bytes, read_process, send_signal

POLL_MS: Final = 1_000


def measure(shim: int, cgroup: Cgroup | None) -> tuple[int, int]:
    """Return the CPU time in milliseconds and the memory in bytes of the task that belongs to a shim."""
    if cgroup is not None:
        return cgroup.usage()
    own = read_process(shim)  # its time includes that of the task's processes that have exited
    processes = descendants(shim)
    cpu_ms = sum(process.cpu_ms for process in processes) + (own.cpu_ms if own else 0)
    return cpu_ms, sum(map(proportional_bytes, processes))


def measure_pressure(shim: int, cgroup: Cgroup | None, memory_bytes: int) -> tuple[int, int, int]:
    """Return a task's memory without the page cache, its threads, and its throttled time. `memory_bytes` is from `measure`."""
    if cgroup is not None:
        return cgroup.memory().held, cgroup.threads(), cgroup.throttled_ms()
    return memory_bytes, sum(process.threads for process in descendants(shim)), 0


class Limiter:
    """The limits of the calling shim's task. Raises OSError if its cgroup cannot be set up."""

    def __init__(self, launch: Launch, cgroup: Cgroup | None) -> None:
        self._launch = launch
        self._polled_kills = 0
        self.cgroup = cgroup
        self.has_too_many_processes = False
        if cgroup is not None:
            cgroup.create()
            cgroup.set_weight(weight_milli(launch.priority, launch.cpu_milli))
            cgroup.limit(launch)

    def cgroup_for(self, is_preparing: bool) -> Cgroup | None:
        """Return the cgroup that a process enters. That of `prepare` has a weight, but no limits. Raises OSError."""
        if self.cgroup is None or not is_preparing:
            return self.cgroup
        build = self.cgroup.for_build()
        build.create()
        build.set_weight(weight_milli(build_priority(self._launch.priority), BUILD_CPU_MILLI))
        return build

    def allow_start(self) -> None:
        """Prepare for a start of the command."""
        self.has_too_many_processes = False
        if self.cgroup is not None:
            self.cgroup.limit_processes(self._launch.processes_max)

    def forbid_forks(self) -> None:
        """Keep the task from outrunning SIGKILL."""
        if self.cgroup is not None:
            with suppress(OSError):
                self.cgroup.limit_processes(0)

    def oom_kills(self) -> int:
        """Return how many of the task's processes were killed for lack of memory."""
        return self._polled_kills if self.cgroup is None else self.cgroup.oom_kills()

    def poll(self) -> None:
        """Measure a task that has no cgroup. If it uses too much memory, kill its largest process, as the kernel would."""
        processes = descendants(os.getpid())
        self.has_too_many_processes = sum(process.threads for process in processes) > self._launch.processes_max
        limit = self._launch.memory_mib << 20
        if sum(process.resident_bytes for process in processes) <= limit:
            return
        sizes = {process: proportional_bytes(process) for process in processes}  # forked workers share most of their pages
        while sum(sizes.values()) > limit:
            largest = max(sizes, key=sizes.__getitem__)
            send_signal(largest, signal.SIGKILL)
            self._polled_kills += 1
            del sizes[largest]
