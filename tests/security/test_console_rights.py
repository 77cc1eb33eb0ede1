"""Every route of the admin API and every page of the console is refused without its right. One that has no entry here fails."""

from __future__ import annotations

import http.client
from contextlib import closing

import pytest

from loggos.security.basic_auth import format_basic
from loggos.security.grants import CLUSTER_NAME, Operation, ResourceType
from loggos.server.admin.api.routes import ROUTES
from loggos.server.admin.zookeeper_commands import ALIASES, COMMANDS
from tests.security.secured import secured_cluster

pytestmark = pytest.mark.process
CALLERS = ("nobody", "user", "monitor", "admin")  # each may do more than the one before

# The first caller that is admitted, stated independently of the server's tables.
ROUTE_CALLERS = {
    "nobody": "members/authorities members/probe members/join members/announce",
    "user": """security/client-settings security/listeners security/caller security/directory problems/list
        access-keys/create access-keys/list access-keys/revoke
        coordination/sessions coordination/session coordination/watch-counts coordination/queues coordination/children""",
    "monitor": "members/list members/progress members/maintenance members/holdings",
    "admin": """users/add users/list users/remove users/rotate users/retire users/set-roles grants/change grants/list
        grants/public
        members/drain members/cancel-drain members/remove members/token members/revoke-tokens erase/key erase/find erase/file
        erase/logs members/maintain members/prefer members/restart problems/report restore/check restore/publish-topic
        settings/list settings/put settings/remove backup/keys
        backup/list backup/node backup/begin backup/renew backup/end backup/state backup/data backup/destinations backup/report
        backup/prepare backup/drilled backup/begin-interim backup/survey backup/losses backup/flush-redis
        backup/feed/open backup/feed/close backup/feed/advance backup/feed/settle backup/feed/read backup/feed/data
        security/status security/enforce security/renew-tasks security/start-rotation security/finish-rotation""",
}
PAGE_CALLERS = {
    "nobody": "/health /health/streams /health/files /live",
    "user": "/problems /databases",
    "monitor": "/ /metrics /status /why/",
    "admin": "/clock /packages /digest /directory /commands /commands/",
}
COMMAND_CALLERS = {
    "nobody": "ruok isro is_read_only srvr server_stats",
    "monitor": "mntr monitor",
    "admin": """conf config configuration crst connection_stat_reset cons connections dump env envi environment lead leader
        srst stat_reset stat stats voting_view wchs watch_summary wchc watches wchp watches_by_path zabstate""",
}


@pytest.fixture(scope="module")
def send(tmp_path_factory):
    """Send a request as a caller. The cluster is not the shared one, whose rate limit for audit lines other tests rely on."""
    with secured_cluster(tmp_path_factory.mktemp("console")) as cluster:
        kinds = (ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID)
        everything = [(Operation.ALL, ResourceType.ZNODE, "/"), (Operation.ALL, ResourceType.FILE, "/")]
        everything += [(Operation.ALL, kind, "k") for kind in kinds]
        profiles = {
            "user": cluster.add_user("user", *everything),
            "monitor": cluster.add_user("monitor", *everything, (Operation.ALL, ResourceType.CLUSTER, CLUSTER_NAME)),
            "admin": cluster.admin,
        }
        context = cluster.admin.ssl_context()

        def send(caller, path, body=None):
            headers = {"Content-Type": "application/json"}
            if caller in profiles:
                headers["Authorization"] = format_basic(profiles[caller].user, profiles[caller].secret)
            with closing(http.client.HTTPSConnection(cluster.admin.consoles[0], context=context, timeout=300)) as connection:
                connection.request("POST" if body else "GET", path, body, headers)
                response = connection.getresponse()
                return response.status, response.read().decode()

        yield send


def check(send, table, served, prefix, body=None):
    """Send each operation as the first caller that is admitted, as the one before it, and without a user."""
    first_caller = {name: caller for caller, names in table.items() for name in names.split()}
    assert not set(served) - first_caller.keys()
    for name in served:
        *refused, admitted = CALLERS[: CALLERS.index(first_caller[name]) + 1]
        for caller in dict.fromkeys([*refused[:1], *refused[-1:]]):
            assert send(caller, prefix + name, body)[0] == (401 if caller == "nobody" else 403), (name, caller)
        assert send(admitted, prefix + name, body)[0] not in (401, 403), name


def test_the_routes_of_the_admin_api(send):
    check(send, ROUTE_CALLERS, ROUTES, "/api/v1/", '{"invalid, so that an admitted call does nothing": 1}')


def test_the_pages(send):
    status, text = send("admin", "/unknown")
    served = text.partition("the pages are ")[2].split()
    assert status == 404 and "/metrics" in served
    check(send, PAGE_CALLERS, served, "")


def test_zookeepers_commands(send):
    check(send, COMMAND_CALLERS, ["ruok", *COMMANDS, *ALIASES], "/commands/")
