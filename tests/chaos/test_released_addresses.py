"""Tasks that 0.23.0 has launched keep their databases while a secured node is upgraded, first its agent and then its runner."""

import os
import subprocess

import psutil
import pytest

from loggos.fleet.runner.client import shut_down_runner
from loggos.node import ports
from tests.chaos.releases import ROOT, released
from tests.chaos.services import add_data_services
from tests.chaos.test_released_database import start
from tests.cli.kit import loggos
from tests.fleet.postgres.kit import SHOP, apply, needs_postgres
from tests.fleet.redis.group import needs_redis
from tests.fleet.running import RunningFleet
from tests.interop.cluster import HOST, ProcessCluster
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.timeout(1_800), needs_postgres, needs_redis]

FLEET_FILE = SHOP.replace('uses = ["db"]', 'uses = ["db", "queue"]') + "[redis.queue]"
WITH_TLS = 'redis-cli --tls --cacert $QUEUE_CA_FILE -u "${REDIS_URL%%[?]*}" ping && psql "$DATABASE_URL" -c ""'
WITHOUT_TLS = 'redis-cli -u "$REDIS_URL" ping && PGSSLMODE=disable psql postgresql://$DB_USER:$DB_PASSWORD@$DB_ADDRESS/app -c ""'


def variables(fleet):
    return psutil.Process(fleet.ready("shop.web")[0]["pid"]).environ()


def connects(script, environment):
    clients = subprocess.run(["sh", "-c", script], env=environment, stdout=subprocess.PIPE, text=True, check=False)
    return clients.stdout.strip() == "PONG" and clients.returncode == 0


def relay_of(fleet):
    runner = psutil.Process(fleet.ready("shop.web")[0]["pid"]).parents()[1]
    return next(each for each in runner.children() if each.name() == "loggos-relay")


def test_urls_keep_their_tls_until_the_runner_can_add_it(tmp_path):
    cluster = ProcessCluster(tmp_path / "cluster", nodes=1)
    add_data_services(cluster)
    node = cluster[1]
    secrets = str(tmp_path / "secrets")
    loggos("secure", "init", secrets)
    section = f"port = {node.port + ports.FLEET}\nproxy_port = {node.port + ports.PROXY}\nowner_pid = {os.getpid()}"
    node.config.write_text(f'{node.config.read_text()}[fleet]\n{section}\n[security]\nmode = "mixed"\nsecrets = "{secrets}"\n')
    addresses = [{"zookeeper": node.address, "fleet": "", "proxy": ""}]
    try:
        start(cluster, released(tmp_path / "released", "a7fb2078"), tmp_path / "installation")
        as_node = ("--secrets", secrets, "--console", f"{HOST}:{node.ports.console}")
        RunningFleet(addresses).cli("user", "add", "admin", "--role", "admin", *as_node, cwd=tmp_path)
        fleet = RunningFleet(addresses, str(tmp_path / "admin.profile"))
        with fleet.api:
            apply(fleet, tmp_path, FLEET_FILE)
            former = variables(fleet)
            former_relay = relay_of(fleet)
            assert connects(WITH_TLS, former)

            assert node.stop() == 0
            start(cluster, ROOT / "src", tmp_path / "installation")
            assert variables(fleet) == former and connects(WITH_TLS, former)
            fleet.cli("fleet", "restart", "shop.web")
            restarted = variables(fleet)
            assert relay_of(fleet) == former_relay
            assert restarted["REDIS_URL"].startswith("rediss://") and connects(WITH_TLS, restarted)

            former_relay.kill()  # its successor runs the upgraded code
            former_relay.wait()
            assert connects(WITH_TLS, restarted)

            shut_down_runner(f"{node.data}-fleet")
            fleet.cli("fleet", "restart", "shop.web")
            upgraded = variables(fleet)
            assert upgraded["REDIS_URL"].startswith("redis://")
            wait_for(lambda: connects(WITHOUT_TLS, upgraded), "the databases", poll_s=1)
            assert connects(WITH_TLS, upgraded)
    finally:
        node.end()
        shut_down_runner(f"{node.data}-fleet")
