"""Decides which previews have expired. The scheduling agent asks whenever it plans the schedules."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from loggos.fleet.removal.commands import DestroyApplication

if TYPE_CHECKING:
    from loggos.fleet.tables import FleetTables

EXPIRY: Final = "expiry of previews"  # in place of a user


def expired_previews(tables: FleetTables, now_ms: int) -> list[DestroyApplication]:
    """Return the commands that destroy them. Each names a term, so it is rejected if the preview was applied meanwhile."""
    previews = ((each, each.environment) for each in tables.applications if each.is_preview and not each.is_removed)
    return [
        DestroyApplication(each.name, EXPIRY, each.term) for each, mark in previews if mark and mark.expires_wall_ms <= now_ms
    ]
