"""The order on a machine that is short of CPU or memory: the node, critical tasks, services, and batch tasks (F10).

Linux divides the CPU among cgroups first. Where no cgroup has the CPU controller, it divides it among sessions (autogroups), and
then among a session's processes by their niceness. A task has a cgroup or a session of its own, so all three are set.
Niceness is relative to the node's, which the runner inherits.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from typing import Final, NamedTuple

from loggos.fleet.runner.interface import Priority

NODE_NICENESS: Final = -10  # gives each of the node's processes the weight of nine ordinary ones
WEIGHT_PER_NICENESS: Final = 1.25  # Linux's factor for each step
BUILD_CPU_MILLI: Final = 500  # what a build counts as having reserved
_AUTOGROUP_ATTEMPTS: Final = 10
_AUTOGROUP_PAUSE_S: Final = 0.1  # Linux accepts one change in this time from all unprivileged processes together


class Rank(NamedTuple):
    """What a priority means to the kernel. A task's cgroup weighs `weight_factor` times its `cpu`, or times `cpu_milli_min`."""

    niceness: int
    oom_score_adjustment: int  # in thousandths of the machine's memory, which the OOM killer adds to a process's use
    weight_factor: float
    cpu_milli_min: int = 0


RANKS: Final[dict[Priority, Rank]] = {
    "critical": Rank(1, 200, 10, cpu_milli_min=1_000),  # every request needs these, however little they have reserved
    "service": Rank(5, 800, 1),
    "batch": Rank(10, 1_000, 0.1),
}


def build_priority(priority: Priority) -> Priority:
    """Return the priority of a task's `prepare`. A critical task's is not the lowest, since each of its starts waits for it."""
    return "service" if priority == "critical" else "batch"


def weight_milli(priority: Priority, cpu_milli: int) -> int:
    """Return the weight of a task's cgroup among the other tasks', as the `cpu` of a service with that weight."""
    rank = RANKS[priority]
    return round(max(cpu_milli, rank.cpu_milli_min) * rank.weight_factor)


def process_weight() -> float:
    """Return how many ordinary processes the calling one counts as. It is at least 1."""
    return float(WEIGHT_PER_NICENESS ** -min(os.nice(0), 0))


def take_precedence() -> None:
    """Put a node that is starting before the machine's other programs, if it may. Call it before any thread is started.

    Nothing changes if the operator has chosen a niceness. Nor does it in another program's session: that session's weight is not
    ours to raise, and the tasks would then outweigh the node.
    """
    if os.nice(0) == 0 and os.getsid(0) == os.getpid():
        with suppress(PermissionError):
            os.nice(NODE_NICENESS)
        weigh_session()


def yield_to_node(priority: Priority) -> None:
    """Give the calling process, which has just started a session, a task's place for both CPU and memory."""
    rank = RANKS[priority]
    os.nice(rank.niceness)
    weigh_session()
    with suppress(OSError):
        _write("/proc/self/oom_score_adj", rank.oom_score_adjustment)


def weigh_session() -> None:
    """Give the calling process's session, which must be Loggos's own, the niceness of the process. A session begins with 0."""
    if (niceness := os.nice(0)) == 0:
        return
    for _ in range(_AUTOGROUP_ATTEMPTS):
        try:
            _write("/proc/self/autogroup", niceness)
        except BlockingIOError:
            time.sleep(_AUTOGROUP_PAUSE_S)
        except OSError:  # the system has no autogroups
            return
        else:
            return


def _write(path: str, number: int) -> None:
    with open(path, "wb", buffering=0) as file:
        file.write(b"%d" % number)
