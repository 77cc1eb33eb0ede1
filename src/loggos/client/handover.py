"""Polls the cluster for `loggos members` until a node has handed over its work, and reports the progress to the user.

In a *drain*, the node's data moves to other nodes. For *maintenance*, the node keeps its data, but gives up its tasks, and its
leadership of the cluster and of topic partitions. The cluster carries out both, so they continue if the wait is interrupted.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from loggos.base.errors import OperationError
from loggos.base.plurals import counted
from loggos.client.admin_api import AdminClient
from loggos.client.membership import describe_remaining, member_id, send_repeatable
from loggos.protocols.api.members import MEMBERS_MAINTENANCE, MEMBERS_PROGRESS, DrainProgress, MaintenanceProgress, MemberView

STALLED_AFTER_S: Final = 300.0  # After this long without progress, a wait fails so that the operator can act.
_MAINTENANCE_POLL_S: Final = 0.5
_DRAIN_POLL_S: Final = 1.0


class _ProgressLine:
    """Passes a line of progress to `report` whenever it changes, and notices when it has stopped changing."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._shown = ""
        self._changed_s = time.monotonic()

    def update(self, line: str) -> None:
        if line != self._shown:
            self._report(line)
            self._shown = line
            self._changed_s = time.monotonic()

    def is_stalled(self) -> bool:
        return time.monotonic() - self._changed_s > STALLED_AFTER_S


def wait_for_drain(
    api: AdminClient, member: MemberView, is_done: Callable[[DrainProgress], bool], report: Callable[[str], None]
) -> DrainProgress:
    """Wait while data is moved off `member`, passing its progress to `report`, until `is_done(progress)` is true.

    Return that progress report. Raises OperationError if the move (the drain) is cancelled, or stays blocked for STALLED_AFTER_S.
    """
    node = member.node
    continues = f"the drain continues; `loggos members drain {node} --cancel` ends it"
    line = _ProgressLine(report)
    try:
        while True:
            progress = send_repeatable(api, MEMBERS_PROGRESS.request(member_id(member)))
            if is_done(progress):
                return progress
            if not progress.is_draining:
                raise OperationError(f"the drain of node {node} was cancelled")
            line.update("; ".join([f"node {node} still holds {describe_remaining(progress)}", *progress.blockers]))
            # The blockers are the cluster's reasons why data cannot move. Without any, the drain is only slow.
            if progress.blockers and line.is_stalled():
                raise OperationError(f"the drain of node {node} is blocked, so this command ends; {continues}")
            time.sleep(_DRAIN_POLL_S)
    except KeyboardInterrupt:
        report(continues)
        raise


def wait_for_maintenance(api: AdminClient, member: MemberView, report: Callable[[str], None]) -> MaintenanceProgress:
    """Wait until a node in maintenance has handed over its work, passing its progress to `report`. Return the last progress.

    Raises OperationError if the maintenance is cancelled, or if leaderships do not move for STALLED_AFTER_S. The wait for tasks
    is bounded by their own timeouts.
    """
    node = member.node
    continues = f"the maintenance continues; `loggos members maintain {node} --cancel` ends it"
    line = _ProgressLine(report)
    try:
        while True:
            progress = send_repeatable(api, MEMBERS_MAINTENANCE.request(member_id(member)))
            if progress.is_done:
                return progress
            if not progress.is_in_maintenance:
                raise OperationError(f"the maintenance of node {node} was cancelled")
            cluster = "the cluster and " if progress.is_leader else ""
            partitions = counted(progress.leaderships, "partition")
            line.update(f"node {node} still leads {cluster}{partitions}, and runs {counted(progress.tasks, 'task')}")
            if not progress.tasks and line.is_stalled():
                raise OperationError(f"no other node takes over: see `loggos status`; {continues}")
            time.sleep(_MAINTENANCE_POLL_S)
    except KeyboardInterrupt:
        report(continues)
        raise
