"""Measures what the fleet costs the log and the scheduling agent, without a cluster.

    python -m bench.micro.fleet [--size NODES:TASKS ...] [--rounds 5]

The tasks are the replicas of services of ten, in four queues. The real state machine, controller and placement bring them all up.
Times are CPU time; all but "first round" and the two of apply are the best of several repeats.

    first round   the scheduling round that places all tasks at once
    round         a round for one pending task while all others run
    snapshot      the size of the state machine's snapshot
    apply         the mean time to apply one command while the tasks start, and the longest
    plan          the controller's time after one task has changed, and for all workloads, as after a change of leader
    node loss     the time to check that everything fits without each node in turn
"""

from __future__ import annotations

import argparse
import gc
import time
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command
from loggos.fleet.controller.plan import FleetPlanner
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.placement.decide import decide
from loggos.fleet.placement.node_loss import fit_without_each_node
from loggos.fleet.placement.tables import Tables
from loggos.fleet.specs.workloads import Code, Kind, QueueSpec, Resources, Timing, WorkloadSpec
from loggos.fleet.state.commands import Adopt, Apply, Offer, ReportTask, Scale
from loggos.fleet.state.table_rows import NodeOffer, TaskState

SIZES: Final = ("3:200", "7:2000", "100:2000")
REPLICAS: Final = 10
NOW_MS: Final = 1_000
COLUMNS: Final = (
    "nodes", "tasks", "first round ms", "round ms", "snapshot kB", "apply us", "longest us", "plan us", "plan all ms",
    "node loss ms",
)  # fmt: skip


class InMemoryFleet:
    """The fleet's state machine and controller, on a log that is a counter. The epoch of each node's agent is its id."""

    def __init__(self, nodes: int, tasks: int) -> None:
        self.machine = FleetStateMachine()
        self.planner = FleetPlanner(self.machine)
        self.apply_s: list[float] = []
        per_node = 3 * tasks // (2 * nodes) + 1
        for node in range(1, nodes + 1):
            labels = (("node", str(node)), ("zone", "abc"[node % 3]))
            self.apply(Offer(node, node, NodeOffer(f"10.0.0.{node}", 200 * per_node, 256 * per_node, labels=labels)))
        self.apply(Apply((), tuple(QueueSpec(name, weight) for weight, name in enumerate("abcd", 1))))
        for number in range(tasks // REPLICAS):
            self.apply(Apply((service(number),)))

    def apply(self, command: Command) -> None:
        """Apply a command, which must succeed, and record the time that this took."""
        encoded = command.encoded()
        stamps = Stamps(1_800_000_000_000, NOW_MS, FleetStateMachine.LEVEL)
        began = time.process_time()
        outcome = self.machine.apply(Index(len(self.apply_s) + 1), stamps, encoded, False)
        self.apply_s.append(time.process_time() - began)
        assert outcome.is_done, outcome.reason

    def everything(self) -> list[Collection[Any]]:
        """Return the keys of all rows, as the controller gets them after a change of leader."""
        return [table.keys() for table in self.machine.tables]

    def control(self) -> None:
        """Apply the controller's commands until it has none."""
        while commands := self.planner.plan(self.everything(), NOW_MS)[0]:
            for command in commands:
                self.apply(command)

    def round(self) -> Sequence[Command]:
        """Run one scheduling round, and return its commands."""
        return decide(Tables.of(self.machine), NOW_MS, 1, 1)

    def start_placed(self) -> None:
        """Adopt every placed task, and report it as ready."""
        for task in self.machine.tasks_in(TaskState.PLACED):
            self.apply(Adopt(task.node, task.node, task.id))
            self.apply(ReportTask(task.node, task.node, task.id, pid=100_000 + task.id, port=12_000 + task.id, is_ready=True))


def service(number: int) -> WorkloadSpec:
    """Return a typical service, in one of six sizes."""
    return WorkloadSpec(
        f"service-{number}",
        Kind.SERVICE,
        ("sh", "-c", "uvicorn shop:app --port $PORT"),
        Resources(100 * (1 + number % 3), 128 * (1 + number % 2), 1_024),
        Timing(60_000, 30_000, 10_000, 18_000, 30_000),
        REPLICAS,
        code=Code(f"{number:064x}", f"{number + 1:064x}"),
        ready="/health",
        queue="abcd"[number % 4],
        spread="zone" if number % 2 else "",
    )


def best_s(work: Callable[[], object], rounds: int) -> float:
    """Return the least CPU time that `work` takes in `rounds` calls."""
    took = []
    for _ in range(rounds):
        gc.collect()
        began = time.process_time()
        work()
        took.append(time.process_time() - began)
    return min(took)


def measure(nodes: int, tasks: int, rounds: int) -> tuple[float, ...]:
    """Return the values of COLUMNS for one size of fleet."""
    cluster = InMemoryFleet(nodes, tasks)
    machine = cluster.machine
    cluster.control()
    commands: list[Command] = []
    first_s = best_s(lambda: commands.extend(cluster.round()), 1)
    for command in commands:
        cluster.apply(command)
    cluster.start_placed()
    cluster.control()
    running = machine.tasks_in(TaskState.RUNNING)
    assert len(running) == tasks, f"only {len(running)} of {tasks} tasks run"
    snapshot_bytes = sum(map(len, machine.snapshot()))
    one_task = [[running[0].id] if table is machine.tasks else [] for table in machine.tables]
    plan_s = best_s(lambda: cluster.planner.plan(one_task, NOW_MS), rounds)
    plan_all_s = best_s(lambda: cluster.planner.plan(cluster.everything(), NOW_MS), rounds)
    loss_s = best_s(lambda: fit_without_each_node(Tables.of(machine)), 1)
    cluster.apply(Scale(running[0].workload, REPLICAS + 1))
    cluster.control()
    round_s = best_s(cluster.round, rounds)
    apply_us = (1e6 * sum(cluster.apply_s) / len(cluster.apply_s), 1e6 * max(cluster.apply_s))
    return (
        nodes,
        tasks,
        1e3 * first_s,
        1e3 * round_s,
        snapshot_bytes / 1e3,
        *apply_us,
        1e6 * plan_s,
        1e3 * plan_all_s,
        1e3 * loss_s,
    )


def main() -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", action="append", metavar="NODES:TASKS", help="the tasks must be a multiple of ten")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    print("  ".join(COLUMNS))
    for size in options.size or SIZES:
        nodes, tasks = map(int, size.split(":"))
        values = zip(COLUMNS, measure(nodes, tasks, options.rounds), strict=True)
        print("  ".join(f"{value:>{len(name)},.{int(value < 100 and value % 1 > 0)}f}" for name, value in values), flush=True)


if __name__ == "__main__":
    main()
