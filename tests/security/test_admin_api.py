"""The console and the admin API of a real secured cluster."""

import http.client
import socket
import stat
from pathlib import Path

import pytest
from msgspec.structs import replace

from loggos.base.addresses import split_address
from loggos.client.admin_api import AdminClient, AdminError
from loggos.client.errors import ConnectError
from loggos.console.api.calls import Right
from loggos.console.api.routes import ROUTES
from loggos.security.basic_auth import format_basic
from loggos.security.certificates import create_authority
from loggos.security.grants import CLUSTER_NAME, Operation, ResourceType
from tests.app.erasure.kit import files_in
from tests.security.secured import secured_cluster

pytestmark = pytest.mark.process


def get(profile, path, *, signed_in=True):
    connection = http.client.HTTPSConnection(profile.consoles[0], context=profile.ssl_context(), timeout=60)
    connection.request("GET", path, headers={"Authorization": format_basic(profile.user, profile.secret)} if signed_in else {})
    response = connection.getresponse()
    return response.status, response.read().decode()


def status_of(profile, route, **arguments):
    try:
        AdminClient(profile.consoles, profile).call(route, **arguments)
    except AdminError as error:
        return error.status
    return 200


def test_only_the_probes_are_open(secured):
    for path in ("/health", "/live", "/health/streams", "/commands/ruok", "/commands/srvr"):
        assert get(secured.admin, path, signed_in=False)[0] == 200, path
    for path in ("/", "/metrics", "/status", "/digest", "/commands/dump", "/commands/stat_reset", "/why/group/x", "/unknown"):
        assert get(secured.admin, path, signed_in=False)[0] == 401, path


def test_a_monitoring_user_reads_metrics_but_no_paths(secured):
    monitor = secured.add_user("monitor", (Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME))
    status, text = get(monitor, "/metrics")
    assert status == 200 and "loggos_sign_ins_total" in text
    assert get(monitor, "/commands/dump")[0] == 403
    assert get(secured.add_user("no-monitor"), "/metrics")[0] == 403
    assert get(secured.admin, "/commands/dump")[0] == 200


def test_every_administrative_route_refuses_an_ordinary_user(secured):
    user = secured.add_user("ordinary")
    refused = {name: status_of(user, name) for name, route in ROUTES.items() if route.right in (Right.ADMIN, Right.MONITOR)}
    assert set(refused.values()) == {403}, refused
    assert "audit denied: user=ordinary" in secured.log()


def test_a_rotated_secret_overlaps_until_the_old_one_is_retired(secured):
    old = secured.add_user("rotating", roles=("admin",))
    new = replace(old, secret=secured.api.call("users/rotate", name="rotating", keep_old=True)["secret"])
    assert (status_of(old, "users/list"), status_of(new, "users/list")) == (200, 200)
    secured.api.call("users/retire", name="rotating")
    assert (status_of(old, "users/list"), status_of(new, "users/list")) == (401, 200)
    secured.api.call("users/remove", name="rotating")
    assert status_of(new, "users/list") == 401


def test_secrets_are_only_in_the_profile(secured):
    user = secured.add_user("discreet")
    assert status_of(replace(user, user=user.secret, secret="discreet"), "users/list") == 401  # swapped by mistake
    holders = [name for name, data in files_in(secured.data).items() if user.secret.encode() in data]
    assert holders == []
    assert stat.S_IMODE(Path(secured.admin_path).stat().st_mode) == 0o600
    assert secured.admin.secret not in repr(secured.admin)


def test_a_profile_of_another_cluster_names_the_cause(secured):
    foreign = replace(secured.admin, ca=create_authority("other", 1_700_000_000).certificate)
    with pytest.raises(ConnectError, match="its certificate is not accepted"):
        AdminClient(foreign.consoles, foreign).call("users/list")


def test_plain_http_is_pointed_to_https(secured):
    with socket.create_connection(split_address(secured.admin.consoles[0]), 60) as connection:
        connection.sendall(b"GET /health HTTP/1.0\r\n\r\n")
        assert b"requires TLS" in connection.recv(1000)


def test_three_nodes_share_users_and_keep_them_over_a_restart(tmp_path):
    with secured_cluster(tmp_path, 3) as cluster:
        user = cluster.add_user("everywhere", roles=("admin",))
        secret = cluster.admin.secret
        for console in user.consoles:
            assert status_of(replace(user, consoles=(console,)), "users/list") == 200
    with secured_cluster(tmp_path, 3) as cluster:
        assert cluster.admin.secret == secret
        assert status_of(replace(user, consoles=cluster.admin.consoles), "users/list") == 200
