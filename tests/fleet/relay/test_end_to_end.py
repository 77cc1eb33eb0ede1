"""Named ports and stable addresses on a real node."""

import socket
from contextlib import closing

import psutil
import pytest

from tests.balance.real.servers import CERTIFICATE
from tests.cli.fleet.kit import Commands
from tests.fleet import databases
from tests.fleet.relay import member
from tests.fleet.running import DEADLINE_S, is_alive, running_fleet, service
from tests.waiting import wait_for

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def fleet():
    with running_fleet(1) as running:
        yield running


@pytest.fixture
def loggos(fleet, capsys, tmp_path):
    return Commands(fleet, capsys, tmp_path)


class Client:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), DEADLINE_S)
        self.close = self.socket.close

    def request(self):
        self.socket.sendall(b"\n")
        return int(self.socket.recv(100))


def relay_of(task):
    runner = psutil.Process(task["pid"]).parent().parent()
    return wait_for(lambda: [child for child in runner.children() if child.name() == "loggos-relay"])[0]


def test_an_address_follows_the_primary_without_an_agent(fleet, loggos, tmp_path):
    leader = tmp_path / "leader"
    leader.write_text("")
    command = ("python", member.__file__, "$PORT_API", str(leader), str(CERTIFICATE))
    fleet.apply(service("store", *command, count=2, ports=("api",), ready="api:/ready", primary="api:/primary"))
    first, second = (task["id"] for task in fleet.ready("store", 2))
    fleet.apply(service("user", "sleep", "600", uses=("store",)))
    wait_for(lambda: "it waits for store, which has no ready primary" in loggos("fleet", "why", "user", code=None).text)
    leader.write_text(str(first))
    [user] = fleet.ready("user")
    variables = psutil.Process(user["pid"]).environ()
    port = int(variables["STORE_PORT"])
    assert "(primary, api " in loggos("fleet", "show", "store").text
    listening = {each.laddr for each in relay_of(user).parent().net_connections() if each.status == "LISTEN"}
    assert listening == {("127.0.0.1", port), ("127.0.0.1", int(variables["STORE_PORT_API"]))}

    with closing(Client(port)) as old:
        assert old.request() == first
        fleet.cluster.faults.kill(1)
        assert old.request() == first
        leader.write_text("")
        with pytest.raises(ConnectionResetError):
            old.socket.recv(1)
    with closing(Client(port)) as held:
        leader.write_text(str(second))
        assert held.request() == second
        fleet.cluster.faults.heal()
        fleet.ready("user")
        assert held.request() == second

    killed = relay_of(user)
    killed.kill()
    wait_for(lambda: not is_alive(killed))
    with closing(Client(port)) as later:
        assert later.request() == second
    relay = relay_of(user)
    fleet.stop("user")
    wait_for(lambda: not is_alive(relay), "the exit of the unused relay")
    fleet.stop("store")


SHOP = """
[application]
name = "shop"
release = 'test "$(redis-cli -u "$REDIS_URL" set schema migrated)" = OK'

[defaults]
code = false
uses = ["redis"]
env = { REDIS_URL = "redis://default:${REDIS_PASSWORD}@${REDIS_ADDRESS}/0" }

[service.redis]
command = 'echo "requirepass $REDIS_PASSWORD" | redis-server - --bind $LOGGOS_HOST --port $PORT'
ready = "tcp"
healthy_after = 0

[service.worker]
command = ["python", "-c", '''
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("started")
signal.sigwait([signal.SIGTERM])
os.system('sleep 0.5; redis-cli -u "$REDIS_URL" get schema')
''']
healthy_after = 0
"""


@pytest.mark.skipif(not databases.are_installed(), reason="needs PostgreSQL and Redis")
def test_redis_starts_before_the_release_command_and_stops_after_its_users(fleet, loggos):
    fleet.cli("secret", "set", "REDIS_PASSWORD", "--app", "shop", input="p@ss/${PATH}")
    loggos.file.write_text(SHOP.replace('["redis"]', '["reds"]'))
    refusal = loggos("fleet", "apply", str(loggos.file), code=None).text
    assert "defaults.uses: there is no service or database 'shop.reds': did you mean shop.redis?" in refusal
    loggos.file.write_text(SHOP)
    loggos("fleet", "apply", str(loggos.file))
    assert "migrated" in fleet.cli("fleet", "exec", "shop.worker", "--", "sh", "-c", "redis-cli -u $REDIS_URL get schema").stdout
    wait_for(lambda: "started" in loggos("fleet", "logs", "shop.worker").text)
    loggos("fleet", "stop", "shop")
    assert "migrated" in loggos("fleet", "logs", "shop.worker").text
