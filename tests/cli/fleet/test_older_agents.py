"""`apply` with an agent that does not know some of its arguments."""

import json

import pytest

from loggos.cli.exit_codes import CommandError
from loggos.cli.fleet.changes import _call_any_agent
from loggos.client.admin_api import AdminError
from loggos.client.fleet.api import FleetClient
from loggos.fleet.api.endpoints.workloads import Submit
from loggos.fleet.api.views import Submission


class OlderAgent(FleetClient):
    """Knows only the arguments of feature level 5. It rejects every call if it has an `unknown_in_spec`."""

    def __init__(self, unknown_in_spec=""):
        super().__init__(agents=["never used"])
        self.unknown_in_spec = unknown_in_spec
        self.received = []

    def _call_any(self, route, body, timeout_s):
        names = list(json.loads(body))
        self.received.append(names)
        unknown = self.unknown_in_spec or next((name for name in names if name not in ("specs", "queues", "is_dry_run")), "")
        if unknown:
            raise AdminError(f"invalid arguments for {route}: Object contains unknown field `{unknown}`", 400)
        return {}


def test_arguments_that_a_release_can_do_without_are_left_out():
    agent = OlderAgent()
    assert _call_any_agent(agent, Submit(is_dry_run=True, may_replace=True, keeps=())) == Submission()
    assert agent.received == [["is_dry_run", "may_replace", "keeps"], ["is_dry_run", "keeps"], ["is_dry_run"]]


def test_other_arguments_are_never_left_out():
    with pytest.raises(CommandError, match="this cluster knows no environments: upgrade all nodes"):
        _call_any_agent(OlderAgent(), Submit(environment={"base": "shop"}))
    with pytest.raises(AdminError, match="promoted"):
        _call_any_agent(OlderAgent(), Submit(promoted=("shop", 1)))


def test_an_unknown_field_that_is_no_argument_of_the_call_is_reported():
    agent = OlderAgent(unknown_in_spec="commit")
    with pytest.raises(AdminError, match="commit"):
        _call_any_agent(agent, Submit())
    assert len(agent.received) == 1
