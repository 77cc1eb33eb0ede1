"""`loggos doctor` on machines made of namespaces, with blocked ports and public listeners."""

import json
import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.cli.kit import DEADLINE_S, LOGGOS, environment
from tests.operations.members.test_addresses import NetworkedMachines
from tests.skip_ledger import may_make_networks
from tests.waiting import wait_for

pytestmark = pytest.mark.process

LISTENER = "import socket, sys; s = socket.create_server((sys.argv[1], int(sys.argv[2]))); print(flush=True); sys.stdin.read()"
WITHOUT_PRIVILEGES = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"]


@pytest.fixture
def site(tmp_path):
    if not may_make_networks():
        pytest.skip("this user may not create network namespaces")
    with ExitStack() as stack:
        yield NetworkedMachines(stack, tmp_path)


def listen(site, machine, host, port):
    command = [*machine, sys.executable, "-c", LISTENER, host, str(port)]
    assert site.stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)).stdout.readline()


def block(machine, rules):
    table = f"table inet test {{\nchain input {{ type filter hook input priority filter; {rules}; }}\n}}\n"
    subprocess.run([*machine, "nft", "-f", "-"], input=table, text=True, check=True)


def run(machine, data, *words):
    command = [*machine, *LOGGOS, "doctor", "--data", data, *words]
    return subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=DEADLINE_S)


def doctor(machine, data, *hosts):
    """Return the findings of each check, as "verdict: evidence"."""
    done = run(machine, data, *hosts, "--json")
    assert not done.stderr
    report = json.loads(done.stdout)
    assert done.returncode == report["has_failed"] == any(each["verdict"] == "failed" for each in report["findings"])
    found = {}
    for each in report["findings"]:
        found.setdefault(each["check"], []).append(f"{each['verdict']}: {each['evidence']}")
    return found


def test_before_installation_it_tells_refused_from_filtered_and_finds_a_public_listener(site, tmp_path):
    own, guarded, _ = (site.network.add_machine(number) for number in (1, 2, 3))
    site.network.ip(own, "addr add 203.0.113.1/24 dev eth0")
    listen(site, own, "0.0.0.0", 6379)
    listen(site, own, "10.0.0.1", 8080)
    listen(site, guarded, "10.0.0.2", 2181)
    block(guarded, "tcp dport 2185 drop; tcp dport 9092 reject with icmpx admin-prohibited")
    found = doctor(own, tmp_path / "data", "10.0.0.2", "10.0.0.3")
    here, second, third = found["ports"]
    assert here == "failed: A node cannot listen on 8080 here"
    assert second.startswith("failed: 10.0.0.2: 2185 filtered (no response); 2181 open; 2186, ")
    assert second.endswith("19999 refused; 9092 unreachable (no route to host)")
    assert third == "unknown: 10.0.0.3: 2181, 2185, 2186, 2187, 2188, 8080, 9092, 9870, 12000, 19999 refused"
    (public,) = found["public"]
    assert public.startswith("warning") and "0.0.0.0:6379 (python" in public and "8080" not in public
    assert "FAILED   ports       A node cannot listen on 8080 here.\n" in run(own, tmp_path / "data").stdout
    assert run(own, tmp_path / "data", "10.0.0.2:2181").returncode == 2
    assert list(tmp_path.iterdir()) == []


def test_a_member_tries_the_other_members_own_ports_also_while_its_node_is_down(site):
    own, other = (site.network.add_machine(number) for number in (1, 2))
    first = site.start(own, "--listen", "0.0.0.0")
    second = site.start(other, "--base-port", "3000")
    data = first.files.data
    all_open = "ok: Node 2 at 10.0.0.2: 3000, 3001, 3002, 3003, 3004, 3005, 3006, 3008 open"
    wait_for(lambda: doctor(own, data)["ports"][0].startswith(all_open), "the second node has registered its ports", poll_s=1)

    block(other, "tcp dport 3005 drop")
    site.network.ip(own, "addr add 203.0.113.1/24 dev eth0")
    found = doctor(own, data)
    assert found["ports"][0].startswith("failed: Node 2 at 10.0.0.2: 3005 filtered")
    assert found["clock"][1].startswith("ok: The clock of node 2")
    assert "The limit of the node is" in found["open files"][0]
    assert any(each.startswith("failed") and "0.0.0.0:2185" in each for each in found["public"])

    first.kill()
    second.kill()
    found = doctor(own, data)
    assert found["node"][0].startswith("failed")
    assert found["ports"] == ["failed: Node 2 at 10.0.0.2: 3004, 12000, 19999 refused"]

    first.files.directory.chmod(0)
    found = doctor([*own, *WITHOUT_PRIVILEGES], data)
    assert all(found[check][0].startswith("unknown") for check in ("node", "ports", "disk", "open files", "cgroups"))
