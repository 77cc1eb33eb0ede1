"""Every route of the fleet's API is refused without its right (F11). A route that has no entry here fails the tests."""

import http.client
import json
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from loggos.client.admin_api import NOT_READY, AdminClient, AdminError, open_connection, post
from loggos.client.fleet.api import FleetClient
from loggos.client.grants import make_grants
from loggos.fleet.workloads import Kind, QueueSpec, SecretRef
from loggos.security.basic_auth import format_basic
from loggos.security.fleet_token import read_token
from tests.fleet.running import running_fleet, service, wait_for

pytestmark = pytest.mark.process

# The right that each route needs, stated independently of the server's tables.
ROUTE_RIGHTS = {
    "user": "hello service.watch",
    "view": "fleet.list fleet.show fleet.revisions fleet.node secret.list history.current history.query plan.inputs",
    "logs": "fleet.logs",
    "submit": "fleet.apply fleet.scale fleet.revert fleet.stop fleet.start secret.set secret.remove code.target code.upload"
    " plan.keep",
}
ADMITTED = {
    "user": {"user", "view", "logs", "submit"},
    "view": {"view", "logs", "submit"},
    "logs": {"logs"},
    "submit": {"submit"},
}
INVALID = b'{"invalid, so that an admitted call does nothing": 1}'


def rights_of_routes(fleet):
    rights = {route: right for right, routes in ROUTE_RIGHTS.items() for route in routes.split()}
    served = fleet.call("hello")["routes"]
    assert not set(served) - rights.keys(), "add the route to ROUTE_RIGHTS"
    return {route: rights[route] for route in served}


def status_of(fleet, route, credentials):
    profile = fleet.api.profile

    def status():
        with closing(open_connection(fleet.apis[0], profile and profile.ssl_context())) as connection:
            return post(connection, route, INVALID, credentials, 90)[0]

    return wait_for(lambda: (found := status()) != NOT_READY and found, "an agent that is in touch with a leader")


# --- without users --------------------------------------------------------------------------------------------------------------


def test_without_users_submitting_and_logs_need_the_token(fleet):
    with FleetClient(agents=fleet.apis[:1]) as api:
        path = api.call("hello")["token_file"]
    token = read_token(path, fleet.apis[0])
    assert Path(path).stat().st_mode & 0o777 == 0o600 and fleet.apis[0].startswith("127.")
    for route, right in rights_of_routes(fleet).items():
        without = 403 if right in ("logs", "submit") else 400
        assert [status_of(fleet, route, each) for each in ("", "Bearer " + "0" * 64, token)] == [without, without, 400], route


@pytest.mark.parametrize(
    ("method", "headers", "status"),
    [
        ("POST", {"Origin": "https://example.org"}, 403),
        ("POST", {"Host": "rebound.example.org", "User-Agent": "Mozilla/5.0"}, 403),
        ("POST", {"Content-Type": "text/plain"}, 415),
        ("GET", {}, 405),
    ],
)
def test_web_pages_cannot_call_it(fleet, method, headers, status):
    with closing(http.client.HTTPConnection(fleet.apis[0], timeout=90)) as connection:
        connection.request(method, "/api/v1/fleet.list", b"{}", {"Content-Type": "application/json", **headers})
        assert connection.getresponse().status == status


def test_a_connection_serves_many_calls_and_survives_errors_of_admitted_ones(fleet):
    with closing(open_connection(fleet.apis[0], None)) as connection:
        first = connection.sock
        for route, body, status in [("hello", {}, 200), ("fleet.show", {"name": "absent"}, 404), ("fleet.list", {}, 200)]:
            assert post(connection, route, json.dumps(body).encode(), "", 90)[0] == status and connection.sock is first


# --- with users -----------------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def secured():
    with running_fleet(1, secure=True) as fleet:
        yield fleet


def admin_api(fleet):
    return AdminClient(fleet.api.profile.consoles, fleet.api.profile)


def add_user(fleet, name, operation="", prefix="*", roles=()):
    secret = admin_api(fleet).call("users/add", name=name, roles=roles)["secret"]
    if operation:
        admin_api(fleet).call("grants/change", add=make_grants(name, "fleet", prefix, [operation], is_exact=False, is_deny=False))
    return FleetClient(fleet.hosts, replace(fleet.api.profile, user=name, secret=secret))


def refusal(api, route, **arguments):
    with pytest.raises(AdminError) as caught:
        api.call(route, **arguments)
    assert caught.value.status == 403, caught.value
    return str(caught.value)


def test_with_users_each_route_needs_its_grant(secured):
    profiles = {right: add_user(secured, right, right if right != "user" else "").profile for right in ROUTE_RIGHTS}
    for route, needed in rights_of_routes(secured).items():
        assert status_of(secured, route, "") == 401, route
        for right, profile in profiles.items():
            expected = 400 if right in ADMITTED[needed] else 403
            assert status_of(secured, route, format_basic(profile.user, profile.secret)) == expected, (route, right)


def test_a_grant_covers_only_the_names_with_its_prefix(secured):
    secured.apply(service("bank-db", "true", count=0))
    with add_user(secured, "shopper", "logs,submit", "shop-") as api:
        api.call("fleet.apply", specs=[service("shop-api", "true", count=0)])
        assert [each["name"] for each in api.call("fleet.list")["workloads"]] == ["shop-api"]
        for route in ("fleet.show", "fleet.logs", "fleet.stop", "fleet.revert", "fleet.start"):
            assert "`loggos grant shopper fleet bank-db --op" in refusal(api, route, name="bank-db")
        refusal(api, "fleet.apply", specs=[service("bank-db", "true")])
        refusal(api, "fleet.apply", specs=[service("shop-api", "true", secrets=(SecretRef("bank-key"),))])
        refusal(api, "fleet.apply", queues=[QueueSpec("bank", 9)])


def test_tasks_get_at_most_the_roles_of_the_user_who_starts_them(secured):
    nightly = service("roles-job", "true", kind=Kind.TASK, cron="0 0 1 1 *", roles=("auditors",))
    secured.apply(service("roles-api", "true", count=0, roles=("auditors",)), nightly)
    with add_user(secured, "clerk", "submit", roles=["clerks"]) as api:
        assert "role admin" in refusal(api, "fleet.apply", specs=[service("roles-new", "true", roles=("admin",))])
        refusal(api, "fleet.start", name="roles-job")
        refusal(api, "fleet.scale", name="roles-api", replicas=1)
        api.call("fleet.apply", specs=[service("roles-api", "true", count=0, roles=("clerks",))])
        assert "role auditors" in refusal(api, "fleet.revert", name="roles-api")


def test_a_revoked_grant_ends_on_an_open_connection_and_all_is_audited(secured):
    with add_user(secured, "leaver", "submit") as api:
        api.call("fleet.apply", specs=[service("leavers", "true", count=0)])
        assert secured.call("fleet.show", name="leavers")["revisions"][0]["user"] == "leaver"
        secured.cli("revoke", "leaver", "fleet", "*")
        refusal(api, "fleet.stop", name="leavers")
    logs = lambda: "".join(path.read_text() for path in Path(secured.cluster.nodes[0]["data"]).rglob("process.log"))
    wait_for(lambda: any("fleet apply" in line and "leaver" in line for line in logs().splitlines()), "the audit line")
