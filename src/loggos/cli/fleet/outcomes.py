"""Asks the cluster to check what running services do, for `apply` and `fleet why`. fleet/outcomes/ has the checks."""

from __future__ import annotations

from collections.abc import Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from loggos.base.errors import LoggosError
from loggos.cli.exit_codes import warn
from loggos.cli.fleet import text
from loggos.cli.fleet.rollout import explain
from loggos.client.admin_api import AdminError
from loggos.fleet.api.views import Finding, Status

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

CHECK_TIMEOUT_S: Final = 60.0
_SHOWN_BY_APPLY: Final = ("front_page", "unused_database", "unkept_database", "unkept_files", "restarts", "unchecked")


def with_outcomes(api: FleetClient, statuses: Sequence[Status]) -> tuple[Status, ...]:
    """Return the statuses with the findings of the checks. A check that cannot be made does not end the command."""
    found = _check(api, [each.name for each in statuses if each.kind == "service" and each.ready])
    completed = []
    for status in statuses:
        findings = sorted((*status.findings, *found.get(status.name, ())), key=lambda each: not each.is_problem)
        completed.append(replace(status, findings=tuple(findings)))
    return tuple(completed)


def _check(api: FleetClient, names: Sequence[str]) -> dict[str, list[Finding]]:
    if not names:
        return {}
    try:
        return msgspec.convert(api.call("fleet.check", timeout_s=CHECK_TIMEOUT_S, names=names), dict[str, list[Finding]])
    except LoggosError as error:
        is_older_agent = isinstance(error, AdminError) and error.status == HTTPStatus.NOT_FOUND
        if not is_older_agent:
            warn(f"front pages, databases and written files were not checked: {error}")
        return {}


def print_outcomes(api: FleetClient, statuses: Sequence[Status]) -> None:
    """Print what the checks have found after a release. `apply` has warned of literal references at its start."""
    for status in statuses:
        if findings := [each for each in status.findings if each.kind in _SHOWN_BY_APPLY]:
            print(f"\n{text.styled(status.name, bold=True)} is deployed, but check this:")
            explain(api, status.name, findings)
