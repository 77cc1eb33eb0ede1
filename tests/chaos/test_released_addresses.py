"""A workload that 0.23.0 has deployed keeps its variables while a secured node is upgraded, until its owner changes it."""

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
from tests.databases.postgres.kit import SHOP, apply, needs_postgres
from tests.databases.redis.group import needs_redis
from tests.fleet.running import RunningFleet
from tests.interop.cluster import HOST, ProcessCluster
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.timeout(1_800), needs_postgres, needs_redis]

FLEET_FILE = SHOP.replace('uses = ["db"]', 'uses = ["db", "queue"]') + "[redis.queue]"
WITH_TLS = 'redis-cli --tls --cacert $QUEUE_CA_FILE -u "${REDIS_URL%%[?]*}" ping && psql "$DATABASE_URL" -c ""'
WITHOUT_TLS = 'redis-cli -u "$REDIS_URL" ping && PGSSLMODE=disable psql postgresql://$DB_USER:$DB_PASSWORD@$DB_ADDRESS/app -c ""'


def variables(fleet):
    return psutil.Process(fleet.ready("shop.web")[0]["pid"]).environ()


def has_former_variables(environment):
    has_direct_port = f"@{environment['DB_ADDRESS']}/" in environment["DATABASE_URL"]
    return environment["REDIS_URL"].startswith("rediss://") and has_direct_port and "NODE_EXTRA_CA_CERTS" not in environment


def changed(seconds):
    return FLEET_FILE.replace("sleep 3600", f"sleep {seconds}")


def connects(script, environment):
    clients = subprocess.run(["sh", "-c", script], env=environment, stdout=subprocess.PIPE, text=True, check=False)
    return clients.stdout.strip() == "PONG" and clients.returncode == 0


def test_urls_keep_their_tls_until_a_change_is_applied_to_upgraded_nodes(tmp_path):
    cluster = ProcessCluster(tmp_path / "cluster", nodes=1)
    add_data_services(cluster)
    node = cluster[1]
    secrets = str(tmp_path / "secrets")
    loggos("secure", "init", secrets)
    section = f"port = {node.port + ports.FLEET}\nproxy_port = {node.port + ports.PROXY}\nowner_pid = {os.getpid()}"
    node.config.write_text(f'{node.config.read_text()}[fleet]\n{section}\n[security]\nmode = "mixed"\nsecrets = "{secrets}"\n')
    addresses = [{"zookeeper": node.address, "fleet": "", "proxy": ""}]
    try:
        release = released(tmp_path / "released", "a7fb2078")
        start(cluster, release, tmp_path / "installation")
        as_node = ("--secrets", secrets, "--cluster", f"{HOST}:{node.ports.console}")
        anonymous = RunningFleet(addresses)
        anonymous.environment["PYTHONPATH"] = str(release)  # today's commands refuse so old a node
        anonymous.cli("user", "add", "admin", "--role", "admin", *as_node, cwd=tmp_path)
        fleet = RunningFleet(addresses, str(tmp_path / "admin.profile"))
        with fleet.api:
            current = fleet.environment
            fleet.environment = current | {"PYTHONPATH": str(release)}
            apply(fleet, tmp_path, FLEET_FILE)
            fleet.environment = current
            former = variables(fleet)
            assert connects(WITH_TLS, former)

            assert node.stop() == 0
            shut_down_runner(f"{node.data}-fleet")
            start(cluster, ROOT / "src", tmp_path / "installation")
            fleet.cli("fleet", "restart", "shop.web")
            rebooted = variables(fleet)
            assert has_former_variables(rebooted)
            pooled = {name: name.replace("_POOLED", "") for name in rebooted if "_POOLED" in name}
            assert pooled and all(rebooted[name] == rebooted[direct] for name, direct in pooled.items())
            assert rebooted.keys() == former.keys() | pooled.keys() | {"PGAPPNAME"}  # which only labels connections
            wait_for(lambda: connects(WITH_TLS, rebooted), "the databases", poll_s=1)
            apply(fleet, tmp_path, FLEET_FILE)
            assert variables(fleet) == rebooted
            assert fleet.cli("fleet", "exec", "shop.web", "--", "printenv", "REDIS_URL").stdout.startswith("rediss://")
            fleet.cli("secret", "set", "TOKEN", "--app", "shop", input="1")
            assert variables(fleet)["TOKEN"] == "1" and has_former_variables(variables(fleet))

            apply(fleet, tmp_path, changed(3602))
            upgraded = variables(fleet)
            assert upgraded["REDIS_URL"].startswith("redis://") and "NODE_EXTRA_CA_CERTS" in upgraded
            assert connects(WITHOUT_TLS, upgraded) and connects(WITH_TLS, upgraded)

            fleet.cli("fleet", "revert", "shop", "1")
            assert has_former_variables(variables(fleet)) and connects(WITH_TLS, variables(fleet))
    finally:
        node.end()
        shut_down_runner(f"{node.data}-fleet")
