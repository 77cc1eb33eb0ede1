"""A right on an application's prefix does not reach the logs of a workload for which it is denied."""

import asyncio
from types import SimpleNamespace

import pytest

from loggos.client.grants import make_grants
from loggos.fleet.api.log_search import LogSearchApi
from loggos.fleet.state.applications import Deploy
from loggos.node.api import ApiError, Call
from loggos.security.grants import Principal
from tests.fleet.machine.world import World, service
from tests.fleet.secrets import test_fencing


def grant(name, *, is_exact=False, is_deny=False):
    return make_grants("bob", "fleet", name, ["logs", "submit"], is_exact=is_exact, is_deny=is_deny)


def call(grants, route, **arguments):
    world = World(0)
    world.do(Deploy(tuple(service(name, application="shop") for name in ("shop.web", "shop.payments"))))
    world.control()
    env = SimpleNamespace(clock=SimpleNamespace(wall_ms=lambda: 1))
    agent = SimpleNamespace(machine=world.machine, access=test_fencing.World().access, env=env)
    nodes = SimpleNamespace(erase=lambda _: asyncio.sleep(0, []))
    _, kind, handler = LogSearchApi(agent, nodes).routes[route]
    return asyncio.run(handler(Call(Principal("bob", grants=tuple(grants)), test_fencing.CLIENT), kind(**arguments)))


@pytest.mark.parametrize("route", ["fleet.search_logs", "fleet.erase_logs"])
@pytest.mark.parametrize(
    "grants",
    [
        [*grant("shop."), *grant("shop.payments", is_exact=True, is_deny=True)],
        [*grant("shop."), *grant("shop.removed", is_deny=True)],
        grant("shop.", is_exact=True),
    ],
)
def test_the_logs_of_a_whole_application_need_the_right_on_all_of_its_names(route, grants):
    with pytest.raises(ApiError, match=r"may not .* shop\.(payments|removed)") as raised:
        call(grants, route, name="shop.")
    assert raised.value.status == 403
    call([*grant("shop."), *grant("shop-staging.", is_deny=True)], route, name="shop.")


def test_the_other_workloads_stay_readable():
    assert call([*grant("shop."), *grant("shop.payments", is_deny=True)], "fleet.search_logs", name="shop.web").is_known
