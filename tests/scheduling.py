"""Decides which file a process of a parallel run gets next, by the recorded costs.

Long files go first, so that all processes end at about the same time. Files that mostly compute run beside files that mostly
wait, so that the load stays even: no core idles while three files wait, and no server starves beside two other busy files.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import cache

import pytest
from xdist.remote import Producer
from xdist.scheduler import LoadFileScheduling
from xdist.workermanage import WorkerController

from tests.costs import Cost, Costs, estimate


def selected_cost(costs: Costs, file: str, tiers: Collection[str]) -> Cost:
    """The cost of some tiers of a file. Its CPU time is unknown if that of one tier is."""
    parts = [estimate(costs, file, tier) for tier in tiers]
    cpu_s = [part.cpu_s for part in parts]
    return Cost(sum(part.wall_s for part in parts), None if None in cpu_s else sum(cpu_s))


def next_file(waiting: Mapping[str, Cost], running: Collection[Cost]) -> str:
    """The longest of the waiting files that bring the load of the running ones nearer to the mean load of those that wait."""
    known = [cost for cost in waiting.values() if cost.cpu_s is not None and cost.wall_s]
    mean = sum(cost.cpu_s for cost in known) / sum(cost.wall_s for cost in known) if known else 0.0

    def excess(cost: Cost) -> float:
        """The cores that a file uses above the mean, or 0 if that is unknown."""
        if cost.cpu_s is None or not cost.wall_s:
            return 0.0
        return cost.cpu_s / cost.wall_s - mean

    present = sum(map(excess, running))
    fitting = [file for file, cost in waiting.items() if excess(cost) * present <= 0]
    return max(fitting or waiting, key=lambda file: waiting[file].wall_s)


class BalancedFiles(LoadFileScheduling):
    """pytest-xdist's `--dist loadfile`, which takes the files from its queue in the order of `next_file`."""

    def __init__(self, config: pytest.Config, log: Producer, cost_of: Callable[[str], Cost]) -> None:
        super().__init__(config, log)
        self.cost_of = cache(cost_of)

    def _assign_work_unit(self, node: WorkerController) -> None:
        running = []
        for other, files in self.assigned_work.items():
            unfinished = [file for file, are_done in files.items() if not all(are_done.values())]
            if other is not node and unfinished:
                running.append(self.cost_of(unfinished[0]))
        chosen = next_file({file: self.cost_of(file) for file in self.workqueue}, running)
        self.workqueue.move_to_end(chosen, last=False)
        super()._assign_work_unit(node)


class Scheduling:
    """The pytest plugin. It must know the selection, because only the workers see the tests' tiers."""

    def __init__(self, costs: Costs, wanted: Collection[str], changed: Collection[str] = ()) -> None:
        self.costs, self.wanted, self.changed = costs, wanted, changed

    def cost_of(self, file: str) -> Cost:
        added = ("gate", "slow") if file in self.changed else ()
        return selected_cost(self.costs, file, {*self.wanted, *added})

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_make_scheduler(self, config: pytest.Config, log: Producer) -> BalancedFiles | None:
        return BalancedFiles(config, log, self.cost_of) if config.option.dist == "loadfile" else None
