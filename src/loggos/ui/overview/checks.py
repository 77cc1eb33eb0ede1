"""Runs an area's check so that its failure becomes something that was not checked, and not a failure of the page."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Generic, NamedTuple, TypeVar

from loggos.ui.failures import EXPECTED_ERRORS, Failure, classify, describe
from loggos.ui.fleet.reads import apart
from loggos.ui.request import Gap, Request

T = TypeVar("T")
_logger = logging.getLogger("loggos.ui")


class Checked(NamedTuple, Generic[T]):
    """A check's result, or None if it has failed, and what it could not see."""

    value: T | None
    gaps: dict[str, Gap]


def run_check(request: Request, subject: str, check: Callable[[Request], T]) -> Checked[T]:
    """Run a check, on any thread. A service that the cluster does not run leaves no gap."""
    own = apart(request)
    value = None
    try:
        value = check(own)
    except EXPECTED_ERRORS as error:
        own.gaps[subject] = Gap(classify(error), describe(error))
    except Exception:  # supervision: a defect in one area must not hide the problems of all others
        _logger.exception("the check of %s has failed", subject)
        own.gaps[subject] = Gap(Failure.REJECTED, "the check has a defect: please report the error in the console's log")
    return Checked(value, {name: gap for name, gap in own.gaps.items() if gap.failure is not Failure.NOT_SERVED})
