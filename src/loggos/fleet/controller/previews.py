"""Decides which previews have expired. The cluster's leader calls this, and proposes the commands that it returns.

A *preview* is a temporary copy of an application for one branch. It is destroyed with its data when its lifetime ends. *Cluster
time* is a monotonic clock that is the same on all nodes.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from loggos.base.state_machine import CommandRejectedError
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.state.removal_commands import DestroyApplication

EXPIRY: Final = "expiry of previews"  # recorded as the user who destroyed the preview


def plan_expiries(machine: FleetStateMachine, now_ms: int) -> tuple[list[DestroyApplication], list[int]]:
    """Return the commands that destroy the expired previews, and the cluster times at which the others expire.

    Each command names the preview's `term`, the log index of its last change. So the command is rejected if the preview is
    deployed again in the meantime.
    """
    commands = []
    wakes_ms = []
    for application in machine.applications:
        if application.environment is None or not application.is_preview or application.is_removed:
            continue
        if now_ms < application.environment.expires_ms:
            wakes_ms.append(application.environment.expires_ms)
            continue
        command = DestroyApplication(application.name, EXPIRY, application.term)
        # A preview that cannot be destroyed yet is skipped, and `loggos fleet destroy` shows why. It needs no timer: removing the
        # obstacle changes a table, which runs this function again.
        with suppress(CommandRejectedError):
            machine.check_destruction(command)
            commands.append(command)
    return commands, wakes_ms
