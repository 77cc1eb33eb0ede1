"""Every route of the fleet's API is refused without its right (F11). A route that has no entry here fails the tests."""

import http.client
import json
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from loggos.client.admin_api import AdminClient, AdminError
from loggos.client.fleet.api import FleetClient
from loggos.client.grants import make_grants
from loggos.client.transport import API_PATH, NOT_READY, exchange, open_connection
from loggos.deployment.artifacts.uploads import upload_folder
from loggos.fleet.specs.workloads import Kind, QueueSpec, SecretRef, VolumeSpec
from loggos.security.basic_auth import format_basic
from loggos.security.fleet_token import read_token
from tests.fleet.running import running_fleet, service
from tests.waiting import wait_for

pytestmark = pytest.mark.process

# The right that each route needs, stated independently of the server's tables.
ROUTE_RIGHTS = {
    "user": "hello service.watch",
    "view": "app.inventory app.list app.show app.changes certificate.list certificate.readiness db.archive volume.list"
    " fleet.list fleet.show fleet.revisions fleet.node secret.list history.current history.query plan.inputs"
    " resources.current fleet.check fleet.search_node proxy.entrance"
    " service.headroom db.upgrade_status objectives.standing db.rotation db.statements db.position",
    "exec": "exec.target exec.open exec.read exec.write exec.close db.drill db.session fleet.written fleet.read_written"
    " fleet.set_aside db.copy",
    "logs": "fleet.search_logs fleet.logs fleet.search_requests fleet.request_owners",
    # These change what runs, and delete nothing. fleet/removal/losses.py and the secrets' routes ask for submit where they would.
    "deploy": "fleet.apply fleet.revert fleet.start fleet.restart app.revert app.start app.maintenance app.promotable"
    " secret.set secret.change code.target code.python code.upload image.targets image.builders plan.release"
    " fleet.stop app.stop app.destroy",  # these three only for a preview or a temporary task (tests/fleet/removal)
    "submit": "fleet.discard_aside fleet.scale fleet.resume fleet.erase_logs secret.remove plan.keep certificate.retry"
    " fleet.stop_schedule certificate.replace certificate.replace_account_key"
    " volume.copy volume.import volume.restore volume.remove db.flush db.base_backup db.plan_restore db.delete_archive"
    " db.upgrade db.revert_upgrade db.confirm_upgrade db.switchover db.rotate measure.start measure.follow measure.stop",
}
ADMITTED = {
    "user": {"user", "view", "logs", "deploy", "submit", "exec"},
    "view": {"view", "logs", "deploy", "submit", "exec"},
    "exec": {"exec"},
    "logs": {"logs", "deploy"},
    "deploy": {"deploy", "submit"},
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
            return exchange(connection, API_PATH + route, INVALID, credentials, 90)[0]

    return wait_for(lambda: (found := status()) != NOT_READY and found, "an agent that is in touch with a leader")


# --- without users --------------------------------------------------------------------------------------------------------------


def test_without_users_submitting_and_logs_need_the_token(fleet):
    with FleetClient(agents=fleet.apis[:1]) as api:
        path = api.call("hello")["token_file"]
    token = read_token(path, fleet.apis[0])
    assert Path(path).stat().st_mode & 0o777 == 0o600 and fleet.apis[0].startswith("127.")
    for route, right in rights_of_routes(fleet).items():
        without = 403 if right in ("logs", "deploy", "submit", "exec") else 400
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
            assert exchange(connection, API_PATH + route, json.dumps(body).encode(), "", 90)[0] == status
            assert connection.sock is first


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


def test_volumes_need_a_grant_and_do_not_pass_to_another_user_unasked(secured):
    spec = service("vault.store", "sleep", "600", application="vault", volumes=(VolumeSpec("data"),))
    with add_user(secured, "banker", "submit", "vault.") as banker, add_user(secured, "baker", "submit", "bread") as baker:
        banker.call("fleet.apply", specs=[spec])
        wait_for(lambda: [each["state"] for each in banker.call("volume.list", target="vault")["volumes"]] == ["attached"])
        banker.call("app.stop", application="vault", is_removed=True)
        wait_for(lambda: not banker.call("app.list")["applications"], "the removal")
        assert not banker.call("fleet.apply", specs=[spec], is_dry_run=True)["refusals"]
        assert "belongs to user banker" in secured.call("fleet.apply", specs=[spec])["refusals"][0]["reason"]
        assert not secured.call("fleet.apply", specs=[spec], is_dry_run=True, may_replace=True)["refusals"]
        ids = [each["id"] for each in banker.call("volume.list")["volumes"]]
        assert not baker.call("volume.list")["volumes"]
        refusal(baker, "volume.remove", ids=ids)
        banker.call("volume.remove", ids=ids)
    logs = lambda: "".join(path.read_text() for path in Path(secured.cluster.nodes[0]["data"]).rglob("process.log"))
    wait_for(lambda: any("banker" in line and "vault.store/0/data" in line for line in logs().splitlines()), "the audit line")


def test_exec_needs_its_own_grant_and_a_session_is_its_user_s(secured):
    secured.apply(service("till", "false", count=0))
    session = {"name": "till", "id": "0123abcd"}
    with add_user(secured, "owner", "all") as owner, add_user(secured, "mechanic", "exec", "till") as mechanic:
        assert "--op exec" in refusal(owner, "exec.open", **session)
        refusal(mechanic, "exec.target", target="bank")
        mechanic.call("exec.open", **session, command=["sh", "-c", "grep -qF 'till$' $LOGGOS_PROFILE"])
        wait_for(lambda: mechanic.call("exec.read", **session, offsets=[0, 0]).get("exit_code") == 0)
        assert "is a session" in refusal(owner, "fleet.start", name="till-exec-0123abcd")
        with pytest.raises(AdminError, match="another user's"):
            secured.call("exec.read", **session, offsets=[0, 0])
        mechanic.call("exec.close", **session)
    secured.call("fleet.restart", target="till")
    logs = lambda: "".join(path.read_text() for path in Path(secured.cluster.nodes[0]["data"]).rglob("process.log"))
    wait_for(lambda: "fleet restart" in logs(), "the audit line")
    assert any("fleet exec" in line and "mechanic" in line and "grep -qF" in line for line in logs().splitlines())
    secured.call("fleet.stop", name="till", is_removed=True)


@pytest.mark.slow
def test_an_archive_s_digest_gives_no_right_to_run_it(secured, tmp_path):
    (tmp_path / "app.py").write_text("private")
    with add_user(secured, "novelist", "submit", "book") as author, add_user(secured, "rival", "submit", "copy") as rival:
        code = upload_folder(tmp_path, author)
        author.call("fleet.apply", specs=[service("book", "true", count=0, code=code)])
        copy = service("copy", "true", count=0, code=code)
        assert not rival.call("code.upload", sha256=code.archive, size_bytes=10_240)["is_stored"]
        rival.call("fleet.apply", specs=[copy], is_dry_run=True)
        rival.call("plan.release", specs=[copy])
        assert "has not uploaded" in refusal(rival, "fleet.apply", specs=[copy])
        assert upload_folder(tmp_path, rival) == code
        assert not rival.call("fleet.apply", specs=[copy]).get("refusals")
    for name in ("book", "copy"):
        secured.call("fleet.stop", name=name, is_removed=True)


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
        refusal(api, "fleet.apply", specs=[service("shop-api", "true", uses=("bank-db",))])
        refusal(api, "fleet.apply", queues=[QueueSpec("bank", 9)])


def test_tasks_get_at_most_the_roles_of_the_user_who_starts_them(secured):
    nightly = service("roles-job", "true", kind=Kind.TASK, cron="0 0 1 1 *", roles=("auditors",))
    secured.apply(service("roles-api", "true", count=0, roles=("auditors",)), nightly)
    with add_user(secured, "clerk", "submit", roles=["clerks"]) as api:
        assert "role admin" in refusal(api, "fleet.apply", specs=[service("roles-new", "true", roles=("admin",))])
        refusal(api, "fleet.start", name="roles-job")
        refusal(api, "fleet.scale", name="roles-api", replicas=1)
        api.call("fleet.apply", specs=[service("roles-api", "true", count=0, roles=("clerks",))])
        assert "role auditors" in refusal(api, "fleet.revert", name="roles-api", access="old")


def test_a_revoked_grant_ends_on_an_open_connection_and_all_is_audited(secured):
    with add_user(secured, "leaver", "submit") as api:
        api.call("fleet.apply", specs=[service("leavers", "true", count=0)])
        assert secured.call("fleet.show", name="leavers")["revisions"][0]["user"] == "leaver"
        secured.cli("revoke", "leaver", "fleet", "*")
        refusal(api, "fleet.stop", name="leavers")
    logs = lambda: "".join(path.read_text() for path in Path(secured.cluster.nodes[0]["data"]).rglob("process.log"))
    wait_for(lambda: any("fleet apply" in line and "leaver" in line for line in logs().splitlines()), "the audit line")


def test_an_application_needs_the_right_on_its_whole_prefix(secured):
    web = service("notes.web", "true", count=0, application="notes")
    with add_user(secured, "releaser", "submit", "notes.") as api:
        assert api.call("fleet.apply", specs=[web])["release"] == 1
        api.call("secret.set", name="notes.webhook", value=b"1")
        assert [each["name"] for each in api.call("app.list")["applications"]] == ["notes"]
        refusal(api, "fleet.apply", specs=[service("notes.other", "true", application="bank")])
    with add_user(secured, "partial", "submit", "notes.web") as api:
        assert not api.call("app.list")["applications"]
        for route in ("app.show", "app.revert", "app.stop"):
            assert "application notes --op" in refusal(api, route, application="notes")
        refusal(api, "fleet.apply", specs=[web])
        refusal(api, "secret.set", name="notes.webhook", value=b"2")
        refusal(api, "secret.remove", name="notes.webhook")


def test_each_change_of_an_application_is_audited(secured):
    def audited():
        logs = "".join(path.read_text() for path in Path(secured.cluster.nodes[0]["data"]).rglob("process.log"))
        return [line for line in logs.splitlines() if "audit administration" in line and "almanac" in line and "editor" in line]

    for program in ("true", "false"):
        secured.apply(service("almanac.web", program, count=0, application="almanac"))
        wait_for(lambda: secured.call("app.show", application="almanac")["releases"][-1]["state"] == "done")
    with add_user(secured, "editor", "submit") as api:
        api.call("app.show", application="almanac")
        with pytest.raises(AdminError, match="has no release 9"):
            api.call("app.revert", application="almanac", release=9)
        api.call("app.revert", application="almanac")
        api.call("app.stop", application="almanac")
        api.call("app.stop", application="almanac", is_removed=True)
    wait_for(lambda: "fleet remove" in "".join(audited()), "the audit line")
    revert, stop, _ = audited()
    assert "fleet revert" in revert and "release=1" in revert and "fleet stop" in stop


def test_a_bucket_needs_the_rights_on_its_directory(secured):
    web = service("album.web", "true", count=0, application="album", bucket="pics")
    with add_user(secured, "painter", "submit", "album.") as api:
        assert "loggos grant painter files /pics" in refusal(api, "fleet.apply", specs=[web])
        secured.cli("grant", "painter", "files", "/pics")
        assert api.call("fleet.apply", specs=[web])["release"] == 1
        secured.cli("grant", "painter", "files", "/pics/private", "--deny")
        refusal(api, "fleet.apply", specs=[web])
