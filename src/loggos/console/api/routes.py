"""Every route of the admin API, by name."""

from __future__ import annotations

from typing import Final

from loggos.console.api import backup, coordination, erasure, joining, members, security, users
from loggos.console.api.calls import Route

ROUTES: Final[dict[str, Route]] = {
    **joining.ROUTES,
    **members.ROUTES,
    **security.ROUTES,
    **backup.ROUTES,
    **coordination.ROUTES,
    **erasure.ROUTES,
    **users.ROUTES,
}
