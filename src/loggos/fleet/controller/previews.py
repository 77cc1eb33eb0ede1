"""Decides which previews have expired."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from loggos.base.state_machine import CommandRejectedError
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.state.removal_commands import DestroyApplication

EXPIRY: Final = "expiry of previews"  # in place of a user


def plan_expiries(machine: FleetStateMachine, now_ms: int) -> tuple[list[DestroyApplication], list[int]]:
    """Return the commands that destroy the expired previews, and the cluster times at which the others expire.

    Each command names a term, so it is rejected if the preview was applied meanwhile.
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
        with suppress(CommandRejectedError):  # `loggos fleet destroy` names the obstacle, and its end changes a table.
            machine.check_destruction(command)
            commands.append(command)
    return commands, wakes_ms
