"""The guides' examples on machines with IPv4, with IPv6, and with a private and a public interface. All are namespaces."""

import json
import re
import shutil

import pytest

from loggos.base.addresses import bracketed
from tests.databases.postgres import programs
from tests.docs.procedures.deployment import SERVES, join_commands
from tests.docs.procedures.pages import DOCS, block
from tests.fleet import databases, pebble
from tests.fleet.notes import wheels

pytestmark = pytest.mark.process

READY = "loggos members ls"  # in the last line of `init`
WSGI = """
def app(environ, respond):
    respond("200 OK", [])
    return [f"<{environ['wsgi.url_scheme']}>".encode()]
"""
ASGI = """
async def app(scope, receive, send):
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": f"<{scope['scheme']} {scope['client'][0]}>".encode()})
"""
BALANCER = "-H 'X-Forwarded-Proto: https' -H 'X-Forwarded-For: 192.0.2.66, 192.0.2.7'"


def command_of(page, server):
    return re.search(rf'command = "({server} .*)"', (DOCS / page).read_text("utf-8"))[1]


def deploy(site, machine, proxy=""):
    """Deploy the fleet guide's service, and the guides' commands for gunicorn, as an array, and for uvicorn."""
    site.add_packages("gunicorn", "uvicorn")
    fleet = f"""{block("guides/fleet.md", "# fleet.toml")}
        [service.wsgi]
        command = {json.dumps(command_of("guides/planning.md", "gunicorn").split())}
        route = "wsgi.example.org"
        singleton = true
        [service.asgi]
        command = "{command_of("guides/databases.md", "uvicorn")}"
        route = "asgi.example.org"
        {proxy}
    """
    files = {"fleet.toml": fleet, "hello.py": block("guides/fleet.md", "# hello.py"), "app.py": WSGI, "shop.py": ASGI}
    machine.path("web").mkdir(exist_ok=True)
    for name, text in files.items():
        machine.path(f"web/{name}").write_text(text)
    machine.run("loggos fleet apply web")


def curl(address, host, options=""):
    return f"curl -gsS -m 20 -H 'Host: {host}' {options} http://{bracketed(address)}:8000/"


def readdress(machine, prefix):
    """Give a machine its number in another network, and no other address."""
    machine.address = prefix + machine.address.rpartition(".")[2]
    machine.run(f"ip addr flush dev eth0; ip addr add {machine.address}/{'64 nodad' if ':' in prefix else 24} dev eth0")
    return machine


def rented(site, number):
    """Return a machine with a public and an anchor address on eth0, a private one on eth1, and Docker's bridge."""
    machine = readdress(site.machine(number), "203.0.113.")
    machine.run(f"""
        ip route add default via 203.0.113.254; ip addr add 10.17.0.{number}/16 dev eth0
        ip link add docker0 up type bridge; ip addr add 172.17.0.1/16 dev docker0
    """)
    machine.add_interface("eth1", f"10.0.0.{number}/24")
    return machine


@pytest.mark.parametrize(("prefix", "balancers"), [("10.0.0.", "10.0.0.96/28"), ("fd00::", "fd00::/64")], ids=["ipv4", "ipv6"])
def test_replicas_trust_a_balancer_and_a_node_that_joins_later(site, prefix, balancers):
    first, second, balancer = (readdress(each, prefix) for each in (site.machine(1), site.machine(2), site.laptop))
    output = first.start("loggos init", until=READY)
    assert f"private address {first.address} (eth0)" in output
    assert f"{SERVES}={bracketed(first.address)}:2181" in output
    deploy(site, first, f'[proxy]\ntrusted_proxies = ["{balancers}"]')
    second.start(join_commands(output)[0], until=SERVES)
    for node in (first, second):
        balancer.until(curl(node.address, "hello.localhost"), "Hello, world")
        balancer.until(curl(node.address, "wsgi.example.org", BALANCER), "<https>")
        balancer.until(curl(node.address, "asgi.example.org", BALANCER), "<https 192.0.2.7>")
    assert "not encrypted" not in first.run("loggos status")


@pytest.mark.skipif(not pebble.HAS_PEBBLE, reason="needs Pebble")
def test_visitors_and_the_ca_reach_only_the_proxy_at_the_public_address(site):
    first, second, visitor = rented(site, 1), rented(site, 2), readdress(site.laptop, "203.0.113.")
    output = first.start("loggos init", until=READY)
    assert "private address 10.0.0.1 (eth1)" in output
    assert 'ssh = ["USER@203.0.113.1"]' in output
    assert "private address 10.0.0.2 (eth1)" in second.start(join_commands(output)[0], until=SERVES)
    with visitor.in_network(), pebble.running_pebble(visitor.home / "ca", 80, host=visitor.address, target=second.address) as ca:
        visitor.path("root.pem").write_text(ca.root())
        first.path("ca.pem").write_text(ca.bundle.read_text())
        first.run("loggos secret set ca < ca.pem")
        deploy(
            site, first, f'[proxy.acme]\nemail = "you@example.org"\ndirectory = "{ca.directory}"\naccept_terms = true\nca = "ca"'
        )
        for node in (first, second):
            request = f"curl -sS -m 20 --cacert root.pem --connect-to ::{node.address}:"
            visitor.until(f"{request} https://asgi.example.org", f"<https {visitor.address}>")
            visitor.until(f"{request} https://wsgi.example.org", "<https>")
            listeners = [line.split()[3] for line in node.run("ss -Hltn").splitlines()]
            outer = {each.rpartition(":")[2] for each in listeners if not each.startswith(("10.0.0.", "127."))}
            assert outer == {"80", "443", "8000"}
    deploy(site, first, "[proxy]\nall_interfaces = false")
    visitor.until(curl(first.address, "hello.localhost"), code=7)


def test_a_public_network_is_reported_until_the_nodes_move_to_a_private_one(site):
    first, second, visitor = rented(site, 1), rented(site, 2), readdress(site.laptop, "203.0.113.")
    output = first.start(f"loggos init --advertise {first.address}", until=READY)
    assert "not encrypted" in output
    assert "not encrypted" in second.start(join_commands(output)[0], until=SERVES)
    first.until("loggos status", "network is public (203.0.113.1, 203.0.113.2)")
    deploy(site, first)
    for node, command in ((first, "init --advertise 10.0.0.1"), (second, "join 10.0.0.1 --advertise 10.0.0.2")):
        node.stop()
        assert "set `all_interfaces = true`" in node.start(f"loggos {command}", until=SERVES)
    first.until("loggos status --json", '"public_hosts": []')
    first.until(curl("10.0.0.2", "hello.localhost"), "Hello, world")
    visitor.until(curl(second.address, "hello.localhost"), code=7)  # only a first `init` opens the proxy by itself
    deploy(site, first, "[proxy]\nall_interfaces = true")
    visitor.until(curl(second.address, "hello.localhost"), "Hello, world")


def test_the_firewalls_commands_on_a_machine_that_was_installed_without_one(site):
    machine = site.machine(1)
    machine.run("""
        mkdir -p /etc/loggos /etc/systemd/system; cd /etc/systemd/system; touch /etc/loggos/member-addresses
        printf 'address = "10.0.0.1:2185"\nsecurity.secrets = "/etc/loggos"' > /etc/loggos/node.toml
        echo 'ExecStart=python -m loggos node --config "/etc/loggos/node.toml"' > loggos.service
        echo User=1000 > loggos-runner.service
    """)
    assert "is not installed" in machine.run("loggos firewall allow 10.8.0.0/24"), "an exception must not end the warning"
    assert "(10.8.0.0/24)" in machine.run("loggos firewall revoke 5000", code=2)
    assert "port between nodes" in machine.run("loggos firewall allow 2185", code=2)
    assert "no users of their own" in machine.run("loggos firewall on", code=2)


@pytest.mark.full
@pytest.mark.skipif(not databases.are_installed(), reason="needs PostgreSQL and Redis")
@pytest.mark.parametrize("prefix", ["10.0.0.", "fd00::"], ids=["ipv4", "ipv6"])
def test_the_readmes_application_runs_with_its_databases(site, prefix):
    node, visitor = readdress(site.machine(1), prefix), readdress(site.laptop, prefix)
    node.variables = {name: value for name, value in node.variables.items() if not name.startswith(("PIP_", "UV_"))}
    node.variables |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": f"{wheels()} {programs.wheels()}"}
    node.start("loggos init", until=READY)
    shutil.copytree(DOCS.parent / "examples/visits", node.path("visits"))
    node.edit("visits/fleet.toml", 'uses = ["db"]', 'uses = ["db", "cache"]')
    node.edit("visits/fleet.toml", "[postgres.db]", "[redis.cache]\n[postgres.db]")
    node.run("loggos fleet apply visits")
    visitor.until(curl(node.address, "visits.localhost"), "Visit number")
    node.until("echo 'SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()' | loggos db psql visits.db -- -Ax", "ssl|t")
    node.until("loggos db show visits.cache", "visits.cache: ready")
    node.until("loggos status")
