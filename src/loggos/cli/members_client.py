"""The calls with which `loggos members` waits for the cluster, and keeps a profile's addresses current."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from loggos.base.errors import ConfigError
from loggos.base.plurals import counted
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.client.admin_api import AdminClient
from loggos.client.membership import Member, Progress, call_repeatable, describe_remaining, member_id, with_addresses
from loggos.security.profile import load_advertised_profile, read_profile

STALLED_AFTER_S: Final = 300.0  # a drain that is blocked and unchanged for this long needs the operator
_RETRY_S: Final = 0.5
_POLL_S: Final = 1.0


def find_member(members: Sequence[Member], node: int) -> Member:
    """Return the member with this id. Raises CommandError if there is none."""
    for member in members:
        if member["node"] == node:
            return member
    raise Situation.NOT_FOUND.error(kind="node", name=node, command="loggos members ls")


def wait_for_drain(api: AdminClient, member: Member, is_done: Callable[[Progress], bool]) -> Progress:
    """Wait while data is moved off `member`, printing progress on standard error, until `is_done(progress)` is true.

    Return that progress report. Raises CommandError if the move (the drain) is cancelled, or stays blocked for STALLED_AFTER_S.
    """
    node = member["node"]
    continues = f"the drain continues; `loggos members drain {node} --cancel` ends it"
    shown = ""
    changed_s = time.monotonic()
    try:
        while not is_done(progress := call_repeatable(api, "members/progress", **member_id(member))):
            if not progress["is_draining"]:
                raise CommandError(Situation.REJECTED, f"the drain of node {node} was cancelled")
            line = "; ".join([f"node {node} still holds {describe_remaining(progress)}", *progress["blockers"]])
            if line != shown:
                warn(line)
                shown = line
                changed_s = time.monotonic()
            elif progress["blockers"] and time.monotonic() - changed_s > STALLED_AFTER_S:
                raise CommandError(Situation.REJECTED, f"the drain of node {node} is blocked, so this command ends; {continues}")
            time.sleep(_POLL_S)
    except KeyboardInterrupt:
        warn(continues)
        raise
    return dict(progress)


def wait_for_maintenance(api: AdminClient, member: Member) -> Progress:
    """Wait until a node in maintenance has handed over its work, printing progress on standard error. Return the last report.

    Raises CommandError if the maintenance is cancelled, or if leaderships do not move for STALLED_AFTER_S. The wait for tasks is
    bounded by their own timeouts.
    """
    node = member["node"]
    continues = f"the maintenance continues; `loggos members maintain {node} --cancel` ends it"
    shown = ""
    changed_s = time.monotonic()
    try:
        while not (progress := call_repeatable(api, "members/maintenance", **member_id(member)))["is_done"]:
            if not progress["is_in_maintenance"]:
                raise CommandError(Situation.REJECTED, f"the maintenance of node {node} was cancelled")
            cluster = "the cluster and " if progress["is_leader"] else ""
            partitions = counted(progress["leaderships"], "partition")
            line = f"node {node} still leads {cluster}{partitions}, and runs {counted(progress['tasks'], 'task')}"
            if line != shown:
                warn(line)
                shown = line
                changed_s = time.monotonic()
            elif not progress["tasks"] and time.monotonic() - changed_s > STALLED_AFTER_S:
                raise CommandError(Situation.REJECTED, f"no other node takes over: see `loggos status`; {continues}")
            time.sleep(_RETRY_S)
    except KeyboardInterrupt:
        warn(continues)
        raise
    return dict(progress)


def refresh_profile(api: AdminClient, path: Path, *, is_forced: bool = False) -> None:
    """Write the nodes' current addresses into the client profile (connection settings) at `path`, if they have changed.

    A change, or a failure to write, is reported on standard error. A profile that names none of the nodes, for example only a
    load balancer, is changed only if `is_forced`.
    """
    profile = load_advertised_profile(path)
    current = with_addresses(profile, call_repeatable(api, "security/client-settings")["nodes"], is_forced=is_forced)
    if current != read_profile(path):
        try:
            current.save(path.resolve())
            warn(f"updated the nodes' addresses in {path}")
        except ConfigError as error:
            warn(f"the nodes' addresses have changed, but {error}")
