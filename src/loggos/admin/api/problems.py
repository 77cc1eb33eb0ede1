"""The admin API's routes for the list of problems. Both work without a quorum."""

from __future__ import annotations

import re
from typing import Annotated, Final

import msgspec

from loggos.admin.api.calls import AdminCall
from loggos.node.api import ApiError, Route
from loggos.operations.problems.grouping import flattened
from loggos.operations.problems.kinds import KINDS
from loggos.operations.problems.model import Problem, ProblemList
from loggos.protocols.api.endpoint import Arguments
from loggos.protocols.api.rights import Right

VALID_S_MAX: Final = 86_400


class FoundProblems(Arguments, frozen=True):
    """All that one duty of a monitor has found, and for how long that holds."""

    source: Annotated[str, msgspec.Meta(min_length=1, max_length=80)]
    problems: tuple[Problem, ...]
    valid_s: Annotated[float, msgspec.Meta(ge=0, le=VALID_S_MAX)]


async def _list(call: AdminCall, _: Arguments) -> ProblemList:
    return await call.node.problems.list_for(call.principal)


async def _report(call: AdminCall, report: FoundProblems) -> dict[str, int]:
    for each in flattened(report.problems):
        if not re.match(r"/(\w|$)", each.link):
            raise ApiError("a problem's link must be the path of a page of the console, such as /tables")
        if each.kind not in KINDS:
            raise ApiError(f"there is no kind of problem {each.kind[:80]!r}: docs/reference/problems.md lists them")
    call.node.problems.report(report.source, report.problems, report.valid_s)
    return {"problems": len(report.problems)}


ROUTES: Final = {
    "problems/list": Route(Right.USER, Arguments, _list),
    "problems/report": Route(Right.ADMIN, FoundProblems, _report),
}
