"""The order in which `fleet.apply` runs its checks, and what it makes of their verdicts."""

import asyncio

from loggos.fleet.api.apply_checks import Verdict, apply_after_checks
from loggos.fleet.api.endpoints.workloads import Submit
from loggos.fleet.api.views import Refusal, Submission

REFUSAL = Refusal("api", "route", "the port is taken")


def check(name, refusals=()):
    """Return a check that adds its name to the specifications, and warns with the number of the result's refusals."""

    async def run(call, arguments):
        return Verdict((*arguments.specs, name), refusals, lambda result: [f"{name} saw {len(result.refusals)}"])

    return run


def submit(*checks):
    applied = []

    async def apply(call, arguments):
        applied.append(arguments)
        return Submission(warnings=("applied",))

    return asyncio.run(apply_after_checks(checks, apply, None, Submit(is_dry_run=True))), applied


def test_each_check_gets_the_specifications_of_the_one_before_and_the_first_warns_last():
    result, applied = submit(check("first"), check("second"))
    assert applied == [Submit(("first", "second"), is_dry_run=True)]
    assert result.warnings == ("applied", "second saw 0", "first saw 0")


def test_a_refusal_ends_the_submission_and_only_earlier_checks_warn():
    result, applied = submit(check("first"), check("second", (REFUSAL,)), None)
    assert (result, applied) == (Submission(refusals=(REFUSAL,), warnings=("first saw 1",)), [])
