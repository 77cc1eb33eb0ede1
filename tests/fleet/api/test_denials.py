"""The grant that a denial advises covers an application, and none whose name begins like it."""

import asyncio
import json
from types import SimpleNamespace

import pytest

from loggos.client.grants import make_grants
from loggos.fleet.api.admission import require_rights
from loggos.fleet.api.endpoints.log_search import SearchLogs
from loggos.fleet.state.applications import Deploy
from loggos.node.api import ApiError, Route
from loggos.protocols.api.rights import FleetRight
from loggos.security.denials import ask_for_grant, kafka_advice, with_names
from loggos.security.grants import Principal
from tests.fleet.api.test_lagging import LaggingNode, post, server_of
from tests.fleet.machine.world import World, service


def denial(name, granted, route="fleet.logs", right=FleetRight.LOGS):
    world = World(0)
    world.do(Deploy((service("shop.web", application="shop"),)))
    node = LaggingNode(1, "succeeds")
    grants = make_grants("alice", "application", *granted, is_exact=False, is_deny=False) if granted else ()
    node.verify = lambda user, *_: Principal(user, grants=tuple(grants))
    server = server_of(node, {route: Route(right, SearchLogs, None)}, world.machine)
    response = asyncio.run(post(server, route, json.dumps({"name": name}).encode()))
    assert response.status == 403
    return response.body.decode()


@pytest.mark.parametrize("name", ["shop", "shop.", "shop.web"])
@pytest.mark.parametrize("granted", [(), ("shop", ["view"]), ("blog", ["logs"])])
def test_a_denial_advises_the_missing_right_on_the_application(name, granted):
    assert "`loggos grant alice application shop --op logs`" in denial(name, granted)


def test_what_is_no_application_keeps_its_own_name():
    assert "`loggos grant alice fleet bank-db --op logs`" in denial("bank-db", ())
    assert "`loggos grant alice fleet shop --op deploy`" in denial("shop", (), "secret.set", FleetRight.DEPLOY)


def test_a_task_is_advised_a_role_because_no_grant_can_name_it():
    files = ask_for_grant("shop.web$", "files", "/uploads", "ALTER")
    assert files.endswith(
        "the `roles` of shop.web, and ask an administrator for `loggos grant role:ROLE files /uploads --op alter`"
    )
    for kind in ("TOPIC", "GROUP"):
        kafka = with_names(kafka_advice(f"{kind}_AUTHORIZATION_FAILED"), "shop.web$", "orders", "orders")
        assert kafka == ": " + ask_for_grant("shop.web$", f"{kind.lower()}s", "orders")


def test_the_advice_for_a_missing_role_keeps_the_users_other_roles():
    grants = tuple(make_grants("alice", "application", "shop", ["deploy"], is_exact=False, is_deny=False))
    call = SimpleNamespace(client=None, principal=Principal("alice", roles=("old",), grants=grants))
    with pytest.raises(ApiError, match="`loggos user set-roles alice --role old --role a --role b`"):
        require_rights(
            SimpleNamespace(record_denial=lambda *_: None), call, service("shop.web", application="shop", roles=("a", "b"))
        )
