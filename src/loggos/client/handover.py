"""Waits while a node hands over its data in a drain, or its leaderships and tasks for maintenance."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from loggos.base.errors import OperationError
from loggos.base.plurals import counted
from loggos.client.admin_api import AdminClient
from loggos.client.membership import Member, Progress, call_repeatable, describe_remaining, member_id

STALLED_AFTER_S: Final = 300.0  # a drain that is blocked and unchanged for this long needs the operator
_RETRY_S: Final = 0.5
_POLL_S: Final = 1.0


def wait_for_drain(
    api: AdminClient, member: Member, is_done: Callable[[Progress], bool], report: Callable[[str], None]
) -> Progress:
    """Wait while data is moved off `member`, passing its progress to `report`, until `is_done(progress)` is true.

    Return that progress report. Raises OperationError if the move (the drain) is cancelled, or stays blocked for STALLED_AFTER_S.
    """
    node = member["node"]
    continues = f"the drain continues; `loggos members drain {node} --cancel` ends it"
    shown = ""
    changed_s = time.monotonic()
    try:
        while not is_done(progress := call_repeatable(api, "members/progress", **member_id(member))):
            if not progress["is_draining"]:
                raise OperationError(f"the drain of node {node} was cancelled")
            line = "; ".join([f"node {node} still holds {describe_remaining(progress)}", *progress["blockers"]])
            if line != shown:
                report(line)
                shown = line
                changed_s = time.monotonic()
            elif progress["blockers"] and time.monotonic() - changed_s > STALLED_AFTER_S:
                raise OperationError(f"the drain of node {node} is blocked, so this command ends; {continues}")
            time.sleep(_POLL_S)
    except KeyboardInterrupt:
        report(continues)
        raise
    return dict(progress)


def wait_for_maintenance(api: AdminClient, member: Member, report: Callable[[str], None]) -> Progress:
    """Wait until a node in maintenance has handed over its work, passing its progress to `report`. Return the last one.

    Raises OperationError if the maintenance is cancelled, or if leaderships do not move for STALLED_AFTER_S. The wait for tasks
    is bounded by their own timeouts.
    """
    node = member["node"]
    continues = f"the maintenance continues; `loggos members maintain {node} --cancel` ends it"
    shown = ""
    changed_s = time.monotonic()
    try:
        while not (progress := call_repeatable(api, "members/maintenance", **member_id(member)))["is_done"]:
            if not progress["is_in_maintenance"]:
                raise OperationError(f"the maintenance of node {node} was cancelled")
            cluster = "the cluster and " if progress["is_leader"] else ""
            partitions = counted(progress["leaderships"], "partition")
            line = f"node {node} still leads {cluster}{partitions}, and runs {counted(progress['tasks'], 'task')}"
            if line != shown:
                report(line)
                shown = line
                changed_s = time.monotonic()
            elif not progress["tasks"] and time.monotonic() - changed_s > STALLED_AFTER_S:
                raise OperationError(f"no other node takes over: see `loggos status`; {continues}")
            time.sleep(_RETRY_S)
    except KeyboardInterrupt:
        report(continues)
        raise
    return dict(progress)
