"""The failures with which stand-ins for a probe answer."""

from loggos.fleet.agent.check_failures import CheckFailure, FailureKind

TIMEOUT = CheckFailure(FailureKind.TIMEOUT, "it did not answer in time")
NOT_LISTENING = CheckFailure(FailureKind.NOT_LISTENING, "nothing listens")


def bad_status(status, target="/"):
    return CheckFailure(FailureKind.BAD_STATUS, f"GET {target} returned {status}", status)
