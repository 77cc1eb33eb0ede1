"""What `loggos fleet show` and `why` say about objectives.

An *objective* is the availability or latency that a service promises. Its *standing* says whether the service meets it now.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from loggos.base.durations import duration
from loggos.cli.fleet import text
from loggos.client.admin_api import AdminError
from loggos.fleet.objectives.endpoints import OBJECTIVES_STANDING
from loggos.fleet.objectives.standing import Standing
from loggos.protocols.api.error_codes import ErrorCode

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

_EXACT_STEP_S: Final = 60  # a beginning that is known only to a longer step of the history is shown as a range


def read_standings(api: FleetClient, names: Sequence[str]) -> list[Standing]:
    """Return the standing of those workloads that have an objective. An agent of an earlier release knows none."""
    if not names:  # which would ask for all
        return []
    try:
        return api.send(OBJECTIVES_STANDING(names=tuple(names))).services
    except AdminError as error:
        if error.code is not ErrorCode.UNKNOWN_ENDPOINT:
            raise
        return []


def failing_services(standings: Sequence[Standing]) -> list[str]:
    """Return the services that miss their objective gravely enough for a problem (`burn`), or because of an overload."""
    return [standing.service for standing in standings if standing.burn or standing.is_overloaded]


def caveat(standings: Sequence[Standing]) -> str:
    """Return the end of a headline that would otherwise say that all is well, or "" if no service is failing."""
    failing = failing_services(standings)
    return f", but {failing[0]} misses its objective" if failing else ""


def print_standings(standings: Sequence[Standing]) -> None:
    """Print a paragraph for each service."""
    for standing in standings:
        verb = {"met": "meets", "missed": "misses", "unknown": "is not known to meet"}[standing.state]
        paragraph = f"{standing.service} {verb} its objective of {standing.goal}: {standing.summary}."
        if standing.since_s:
            paragraph += f" It began {_beginning(standing)}."
        if standing.needs_probe and standing.state != "missed":
            paragraph += ' With so few visitors an outage is noticed late: add `probe = "/"` to its `objective`.'
        print("", text.wrapped(paragraph, "! " if standing.state == "missed" else "- "), sep="\n")


def _beginning(standing: Standing) -> str:
    """Return when the present miss began, with the release of that time if it is known."""
    when = f"in the {duration(1000 * standing.since_step_s)} after" if standing.since_step_s > _EXACT_STEP_S else "at"
    release = f" ({standing.release})" if standing.release else ""
    return f"{when} {text.moment(1000 * standing.since_s)}{release}"
