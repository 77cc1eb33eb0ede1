"""`loggos fleet`: deploys services and tasks, and shows them. `loggos run` is in run.py."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from loggos.cli.fleet.app import fleet_app as fleet_app
else:

    def __getattr__(name: str) -> object:
        """Import the group of commands on first use, so that `loggos run` does not pay for it."""
        if name != "fleet_app":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from loggos.cli.fleet.app import fleet_app

        return fleet_app
