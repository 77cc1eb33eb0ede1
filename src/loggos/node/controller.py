"""Runs a service's reconciliation loop on the leader, and on no other node.

After a batch has changed one of the service's tables, `plan(changed, cluster_ms)` returns the commands to propose and the time,
on the cluster's shared clock, at which to run again even without changes. It is not called while commands are in flight, so each
call sees the effects of the previous one. If it returns more commands than may be in flight, the first ones are proposed and the
same keys count as changed again.

Each command must name its target by an epoch or a term, so that a late or duplicate command has no effect. Commands have the
highest priority, because an overloaded cluster needs them to recover.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from loggos.base.errors import NotReadyError, OverloadedError
from loggos.base.ids import Index, NodeId
from loggos.base.interfaces import Environment, Log, Priority
from loggos.base.state_machine import Command
from loggos.base.table import Table
from loggos.node.log_listeners import TableListener

CONTROLLER_COMMANDS_MAX: Final = 256  # commands that one controller may have in flight
CONTROLLER_RETRY_MS: Final = 200  # delay after a controller's proposal was lost or rejected

Changed = Sequence[Collection[Any]]  # the changed keys of each table
PlanFunction = Callable[[Changed, int], tuple[Sequence[Command], int | None]]


class Controller(TableListener):
    """A reconciliation loop for one service's metadata, like a Kubernetes controller. It runs only on the leader.

    It calls `plan` with the keys of the changed rows in the service's metadata `tables`, and proposes the commands that `plan`
    returns to the replicated log. All rows count as changed when this node becomes the leader, and at any time for which `plan`
    has asked to be called.
    """

    def __init__(self, env: Environment, log: Log, machine: int, tables: Sequence[Table[Any, Any]], plan: PlanFunction) -> None:
        self._env = env
        self._log = log
        self._machine = machine
        self._tables = tables
        self._plan = plan
        self.watches = [table.watch() for table in tables]
        self._in_flight: dict[bytes, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._is_leader = False
        self._stopped = False
        log.subscribe(machine, self)

    def stop(self) -> None:
        """Stop this service's reconciliation loop, which runs on the leader and proposes corrections to its metadata."""
        self._stopped = True

    # --- LogListener ------------------------------------------------------------------------------------------------------------

    def applied(self, index: Index, command: bytes, outcome: Any) -> None:
        """Note that the replicated log has applied `command`.

        If this reconciliation loop proposed it, the loop stops waiting for it. The loop runs again only when none is pending.
        """
        self._in_flight.pop(command, None)

    def batch_done(self, index: Index) -> None:
        """After a log entry is applied, run the service's reconciliation function on the rows of its metadata that changed.

        This happens only on the leader, and only once all commands that the function's previous run proposed have been applied.
        """
        if not self._is_leader:
            for watch in self.watches:
                watch.clear()
        elif not self._in_flight:
            self._reconcile([list(watch) for watch in self.watches])

    def interrupted(self) -> None:
        """Stop waiting for the commands that this reconciliation loop has proposed to the log, and run it again shortly.

        The log calls this when the outcome of pending proposals has become unknown, as after a leader change.
        """
        if self._in_flight:
            self._in_flight.clear()
            self._reconcile_in(CONTROLLER_RETRY_MS)

    def leader_changed(self, leader: NodeId, is_self: bool) -> None:
        """If this node has just become the leader, run the service's reconciliation function on all of its metadata."""
        became_leader = is_self and not self._is_leader
        self._is_leader = is_self
        if became_leader:
            self._reconcile_in(0)

    # --- reconciling ------------------------------------------------------------------------------------------------------------

    def _reconcile_in(self, ms: int) -> None:
        """Schedule this reconciliation loop to check all its service's metadata in `ms` milliseconds at the latest."""
        at_s = self._env.loop.time() + ms / 1000
        if self._timer is not None:
            if self._timer.when() <= at_s:
                return
            self._timer.cancel()
        self._timer = self._env.loop.call_at(at_s, self._reconcile_all)

    def _reconcile_all(self) -> None:
        self._timer = None
        if self._is_leader and not self._stopped:
            if self._in_flight:
                self._reconcile_in(CONTROLLER_RETRY_MS)
            else:
                self._reconcile([table.keys() for table in self._tables])

    def _reconcile(self, changed: Changed) -> None:
        for watch in self.watches:
            watch.clear()
        now_ms = self._log.cluster_ms
        commands, next_run_ms = self._plan(changed, now_ms)
        if next_run_ms is not None:
            self._reconcile_in(max(next_run_ms - now_ms, 0))
        for command in commands[:CONTROLLER_COMMANDS_MAX]:
            encoded = command.encoded()
            try:
                self._log.propose(self._machine, encoded, priority=Priority.MEMBERS)
            except (OverloadedError, NotReadyError):
                self._reconcile_in(CONTROLLER_RETRY_MS)
                return
            self._in_flight[encoded] = None
        if len(commands) > CONTROLLER_COMMANDS_MAX:
            for watch, keys in zip(self.watches, changed, strict=True):
                watch.update(dict.fromkeys(keys))
