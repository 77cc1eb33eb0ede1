"""Older clients reject a row with a field that they do not know."""

import msgspec
import pytest
from msgspec.structs import replace

from loggos.fleet.api.older_clients import for_older_client
from loggos.fleet.api.views import Applied, NodeDetails, Submission
from loggos.fleet.specs.workloads import Autoscale, Objective, Signal
from loggos.fleet.state.table_rows import FleetNode, Revision
from tests.fleet.machine.world import OFFER, service


def test_an_offer_lacks_the_size_of_the_disk():
    offer = replace(OFFER, disk_mib=1_000)
    assert "disk_mib" not in for_older_client("fleet.node", NodeDetails(offer, (), True))["offer"]
    assert "disk_mib" not in str(for_older_client("plan.inputs", {"tables": {"nodes": [FleetNode(1, 1, offer)]}}))


@pytest.mark.parametrize(("accept", "is_known"), [("", False), ("*/*", False), ("*/*; level=7", True)])
def test_only_a_client_of_level_7_gets_objectives(accept, is_known):
    spec = replace(service(), objective=Objective(probe="/"), autoscale=Autoscale(Signal.OBJECTIVE, 1, 1, 2))
    inputs = {"tables": {"revisions": [Revision("web", 1, spec)]}, "specs": [spec]}
    for route, result in ("fleet.show", {"spec": spec}), ("plan.inputs", inputs):
        sent = msgspec.json.encode(for_older_client(route, result, accept))
        assert (b"objective" in sent, b'"signal":3' in sent) == (is_known, is_known)


@pytest.mark.parametrize(("accept", "is_known"), [("", False), ("*/*", False), ("*/*; level=7", False), ("*/*; level=8", True)])
def test_only_a_client_of_level_8_gets_the_settings_for_overloads(accept, is_known):
    spec = replace(service(), concurrency=4, streams_responses=True)
    inputs = {"tables": {"revisions": [Revision("web", 1, spec)]}, "specs": [spec]}
    for route, result in ("fleet.show", {"spec": spec}), ("plan.inputs", inputs):
        sent = msgspec.json.encode(for_older_client(route, result, accept))
        assert (b"concurrency" in sent, b"streams_responses" in sent) == (is_known, is_known)


def test_a_change_of_a_setting_that_the_client_does_not_know_becomes_a_warning():
    submission = Submission((Applied("web", "updated", 2, ("command", "streams_responses")),))
    assert for_older_client("fleet.apply", submission, "*/*; level=8") == submission
    older = for_older_client("fleet.apply", submission, "*/*; level=7")
    assert older.workloads[0].changed == ("command",)
    assert older.warnings == ("this changes `buffer_responses` of web, which only a later release of the command can set",)
