"""Changes that meet an election, with a client whose replies are written by hand."""

import msgspec
import pytest

from loggos.cli.fleet.changes import _request_stop
from loggos.client.admin_api import AdminError
from loggos.client.errors import ConnectError, OutcomeUnknown
from loggos.client.fleet.api import FleetClient
from loggos.fleet.api.status import details_of
from tests.fleet.api.test_diagnosis import NOW_MS, rows


class Scripted(FleetClient):
    def __init__(self, *replies, has_found_node=True):
        super().__init__(agents=["never used"])
        self.has_found_node = has_found_node
        self.replies = list(replies)

    def _call_any(self, route, body, timeout_s):
        reply = self.replies.pop(0)
        if isinstance(reply, Exception):
            raise reply
        return reply


def test_a_change_outlasts_an_election():
    """A change of the leader reached the user as an error (kubernetes#106491)."""
    assert Scripted(ConnectError("no leader"), "done").call_through_election("fleet.start", is_repeatable=False) == "done"


def test_a_change_that_must_not_happen_twice_is_not_repeated():
    with pytest.raises(OutcomeUnknown):
        Scripted(OutcomeUnknown("the leader changed")).call_through_election("fleet.start", is_repeatable=False)


def test_a_cluster_that_does_not_run_is_not_waited_for():
    with pytest.raises(ConnectError):
        Scripted(ConnectError("connection refused"), has_found_node=False).call_through_election("fleet.scale")


def test_a_removal_whose_response_was_lost_succeeds():
    listing = {"applications": [], "wall_ms": 0, "is_current": True}
    details = msgspec.to_builtins(details_of(rows(), NOW_MS))
    api = Scripted(listing, details, OutcomeUnknown("the leader changed"), AdminError("there is no service", 404))
    _request_stop(api, ["api"], is_removed=True)
    assert not api.replies
