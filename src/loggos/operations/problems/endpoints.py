"""The endpoints of the admin API for the list of problems."""

from typing import Annotated, Final, TypedDict

import msgspec

from loggos.operations.problems.model import Problem, ProblemList
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import Right

VALID_S_MAX: Final = 86_400


class FoundProblems(Arguments, frozen=True):
    """All that one duty of a monitor has found, and for how long that holds."""

    source: Annotated[str, msgspec.Meta(min_length=1, max_length=80)]
    problems: tuple[Problem, ...]
    valid_s: Annotated[float, msgspec.Meta(ge=0, le=VALID_S_MAX)]


class ReportedProblems(TypedDict):
    """The number of problems that a node has accepted."""

    problems: int


PROBLEMS_LIST: Final = Endpoint("problems/list", Right.USER, Arguments, ProblemList, level=6)
PROBLEMS_REPORT: Final = Endpoint("problems/report", Right.ADMIN, FoundProblems, ReportedProblems, level=6)
