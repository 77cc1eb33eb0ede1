"""A site of 0.24.0 is upgraded node by node under visitors, with what that release is the first to store.

Its schedule has no passphrase, and its volume is in no backup. The upgrade must stop neither, and must report both.
"""

import json
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import msgspec
import pytest

from loggos import __version__
from loggos.backups.repository.repository import Repository
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.fleet.state.commands import FLEET
from loggos.node.feature_levels import NEWEST_LEVEL
from tests.backups.test_repository import restored_state
from tests.chaos.agreement import wait_agreed
from tests.chaos.releases import levels, released, run
from tests.chaos.services import wait_brokers
from tests.chaos.test_released_state import command_line, released_fleet
from tests.cli.kit import DEADLINE_S, environment, loggos
from tests.fleet.code.projects import write_files
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.timeout(1_800)]

RELEASE = "a4525bf9"
PASSWORD = "open sesame"
SERVE = """
echo "from $LOGGOS_TASK" >> "$LOGGOS_VOLUME_DATA/index.html"
exec python -m http.server --bind $LOGGOS_HOST --directory "$LOGGOS_VOLUME_DATA" $PORT
"""
FLEET_FILE = """
[application]
name = "shop"

[service.web]
command = "sh serve.sh"
route = "shop.localhost"
ready = "tcp"
healthy_after = "0s"
replace_after = "10m"
volumes = ["data"]
password = "SITE_PASSWORD"
concurrency = 8
buffer_responses = false
"""
# These settings would need a name server and a Redis to run.
OTHER_SETTINGS = """
[application]
name = "shop"
release = "true"
release_lock_timeout = "5s"

[redis.jobs]

[service.worker]
command = "true"
uses = ["jobs"]
autoscale = { backlog = 10, max = 3 }

[service.address]
command = "true"
singleton = true
with_proxy = true

[proxy]
stop_delay = "7s"

[proxy.dns]
provider = "rfc2136"
zone = "shop.test"
names = ["www.shop.test"]
credentials = "tsig"
server = "ns.shop.test"
"""
ENCODE = """
import pathlib, sys, msgspec
from loggos.fleet.fleet_file.reader import parse_fleet_file

sys.stdout.buffer.write(msgspec.msgpack.encode(list(parse_fleet_file(sys.argv[1], pathlib.Path("fleet.toml")).specs)))
"""


def visit(proxy, password=PASSWORD):
    """Return the status and the text of the site's page, or 0 and the error."""
    try:
        headers = {"Host": "shop.localhost"}
        reply = httpx.get(proxy, headers=headers, auth=("", password), trust_env=False, verify=False, timeout=DEADLINE_S)
    except httpx.TransportError as error:
        return 0, repr(error)
    return reply.status_code, reply.text


@contextmanager
def visiting(proxies):
    """Visit through all proxies during the block, and yield the count of each outcome."""
    outcomes = Counter()
    done = threading.Event()

    def keep_visiting():
        while not done.wait(0.2):
            outcomes.update(map(visit, proxies))

    with ThreadPoolExecutor(1) as pool:
        visitors = pool.submit(keep_visiting)
        try:
            yield outcomes
        finally:
            done.set()
        visitors.result()


def problem_kinds(cli):
    return {each["kind"] for each in json.loads(cli("status", "--json", check=False).stdout)["problems"]}


def test_visitors_and_backups_continue_and_the_problems_name_what_is_unsafe(tmp_path):
    source = released(tmp_path / "released", RELEASE)
    store = tmp_path / "store"
    project = write_files(tmp_path / "shop", {"fleet.toml": FLEET_FILE, "serve.sh": SERVE})
    with released_fleet(tmp_path / "cluster", source, "paxos", sections="[security]\nanonymous_admin = true\n") as started:
        cluster, fleet = started
        old = command_line(PYTHONPATH=source, LOGGOS_CLUSTER=cluster.hosts)
        old("secret", "set", "SITE_PASSWORD", "--app", "shop", stdin=PASSWORD.encode())
        old("fleet", "apply", project)
        old("backup", "schedule", store, "--every", "20s", "--keep", 0)
        first_backup = Repository(str(store)).manifest()
        assert first_backup.release == "0.24.0"
        wait_for(lambda: {visit(proxy)[0] for proxy in fleet.proxies} == {200}, "all proxies route")
        page = visit(fleet.proxies[0])
        (replica,) = fleet.ready("shop.web")
        spec = fleet.call("fleet.show", name="shop.web")["spec"]

        with visiting(fleet.proxies) as outcomes:
            for number, node in cluster.nodes.items():
                assert levels(cluster) == {8}
                run(cluster, number, None, [])
                wait_brokers(node, 3)
            wait_for(lambda: levels(cluster) == {NEWEST_LEVEL}, "the level rises")
            upgraded = Repository(str(store)).names()
            wait_for(lambda: Repository(str(store)).names() != upgraded, "the schedule's next backup", poll_s=1)
            unsafe = {"backup_unencrypted", "volume_not_backed_up"}
            wait_for(lambda: unsafe <= problem_kinds(fleet.cli), "both problems", poll_s=1)
        assert list(outcomes) == [page]
        assert Repository(str(store)).manifest().release == __version__
        assert {visit(proxy, "a guess")[0] for proxy in fleet.proxies} == {401}
        assert [task["pid"] for task in fleet.ready("shop.web")] == [replica["pid"]]
        assert fleet.call("fleet.show", name="shop.web")["spec"] == spec
        wait_agreed(cluster)
    loggos("backup", "verify", str(store))

    loggos("restore", str(store), "--backup", first_backup.name, f"--data={tmp_path / 'restored'}", "--nodes=1")
    restored = restored_state(tmp_path / "restored/node1").machines[FLEET].revisions["shop.web", 1].spec
    assert json.loads(msgspec.json.encode(restored)) == spec


def test_the_settings_of_the_release_are_read_and_stored_again_without_a_change(tmp_path):
    variables = environment(PYTHONPATH=str(released(tmp_path / "released", RELEASE)))
    stored = subprocess.check_output([sys.executable, "-P", "-c", ENCODE, OTHER_SETTINGS], env=variables, cwd=tmp_path)
    assert b"ns.shop.test" in stored
    assert msgspec.msgpack.encode(msgspec.msgpack.decode(stored, type=list[WorkloadSpec])) == stored
