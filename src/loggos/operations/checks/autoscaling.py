"""Finds services that suffer while their autoscaler cannot help."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from loggos.fleet.api.status import CANNOT_SCALE, NOT_SCALING
from loggos.fleet.api.views import Listing
from loggos.operations.checks.target import Target
from loggos.operations.problems.kinds import problem
from loggos.operations.problems.model import Problem
from loggos.operations.problems.wording import named_link


def check_autoscaling(target: Target, former: Sequence[Problem]) -> list[Problem]:
    """Return the problems that the scheduling agent's autoscaler reports."""
    return autoscaling_problems(msgspec.convert(target.fleet.call("fleet.list"), Listing), former)


def autoscaling_problems(listing: Listing, former: Sequence[Problem]) -> list[Problem]:
    """Return a problem for each such service. None ends while the autoscaler cannot tell, as during a rollout."""
    known = {each.subject: each for each in former}
    found = []
    for status in listing.workloads:
        for finding in status.findings:
            if finding.kind == CANNOT_SCALE and finding.is_problem:
                what = f"Service {status.name} falls behind, and its autoscaler cannot help"
                link = named_link("services", status.name)
                found.append(problem("autoscaler_limited", status.name, what, finding.what, finding.advice, link))
            elif finding.kind == NOT_SCALING and status.name in known:
                found.append(known[status.name])
    return found
