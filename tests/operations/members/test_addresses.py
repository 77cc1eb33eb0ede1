"""Real nodes in network namespaces run behind NAT, and follow their machines to other addresses."""

import json
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from loggos.security.profile import read_profile
from tests.cli.kit import DEADLINE_S, LOGGOS, environment
from tests.fleet.code.projects import write_files
from tests.operations.members.machines import Machine
from tests.operations.members.network import SUBNET, PrivateNetwork
from tests.skip_ledger import may_make_networks
from tests.waiting import wait_for

pytestmark = pytest.mark.process

FLEET_FILE = """
[service.web]
command = ["python", "web_service.py"]
every_node = true
route = "web.test"
roles = ["admin"]
"""
JOB = "import loggos\n@loggos.job\nclass words:\n    def map(self, line):\n        yield line, 1\n    combine = sum\n"
SEND = "seq 50 | loggos topic send events 2>&1"


class NetworkedMachines:
    """Machines on a private network. The switch stands for a workstation."""

    def __init__(self, stack, folder):
        self.stack = stack
        self.folder = folder
        self.network = PrivateNetwork(stack)
        self.machines = []

    def start(self, prefix, *flags):
        machine = Machine(self.folder / str(len(self.machines) + 1), prefix, flags)
        self.stack.callback(machine.kill)
        words = self.machines[0].started["join"][len(self.machines) - 1].split()[1:] if self.machines else ["init"]
        self.machines.append(machine)
        machine.start(*words)
        return machine

    def loggos(self, *words, on=None, profile=None, check=True, stdin=""):
        """Run a command, by default on the first machine and with the profile that `init` wrote there."""
        variables = environment(
            LOGGOS_PROFILE=str(profile or self.machines[0].files.admin_profile), LOGGOS_JOBS=str(self.folder / "jobs")
        )
        command = [*(on or self.machines[0].prefix), *LOGGOS, *map(str, words)]
        done = subprocess.run(command, env=variables, input=stdin, capture_output=True, text=True, timeout=DEADLINE_S)
        assert not check or done.returncode == 0, (words, done.stdout, done.stderr)
        return done.stdout if done.returncode == 0 else ""

    def curl(self, *words):
        command = [*self.network.switch, "curl", "--silent", "--fail", "--noproxy", "*", "--max-time", "60", *map(str, words)]
        return subprocess.run(command, capture_output=True, text=True).stdout

    def wait_for_voters(self, *hosts):
        def has_all():
            listed = self.loggos("members", "ls", "--json", "--config-dir", self.machines[0].files.directory, check=False)
            members = json.loads(listed)["members"] if listed else []
            found = [each["address"] for each in members if each["role"] == "voter" and each["is_caught_up"]]
            return found == [f"{host}:2185" for host in hosts]

        wait_for(has_all, f"the voters are at {hosts}", poll_s=1)

    def deploy(self):
        app = write_files(self.folder / "app", {"fleet.toml": FLEET_FILE})
        shutil.copy(Path(__file__).with_name("web_service.py"), app)
        self.loggos("fleet", "apply", app)

    def wait_for_replicas(self, number, is_right=lambda variables: True):
        """Wait until the proxy at SUBNET.`number` has reached a replica on each node, which has used the cluster."""
        nodes = set()

        def has_all():
            body = self.curl("-H", "Host: web.test", f"http://{SUBNET}.{number}:8000/cluster")
            if body and is_right(variables := json.loads(body)):
                nodes.add(variables["LOGGOS_NODE"])
            return len(nodes) == len(self.machines)

        wait_for(has_all, f"the proxy at {number} reaches all replicas")

    def check_from_outside(self):
        """Kafka's client and curl use the addresses that they are given, and verify the certificates for them."""
        files = self.machines[0].files
        self.loggos("secure", "update-profile")
        profile = shutil.copy(files.admin_profile, self.folder)
        self.loggos("topic", "send", "outside", on=self.network.switch, profile=profile, stdin="hello\n")
        self.loggos("status", on=self.network.switch, profile=profile)
        settings = read_profile(profile)
        signed_in = ("--cacert", files.secrets / "ca.pem", "--user", f"admin:{settings.secret}")
        for host in (address.partition(":")[0] for address in settings.cluster):
            answer = self.curl(*signed_in, "-X", "PUT", f"https://{host}:9870/webhdfs/v1/file?op=CREATE&noredirect=true")
            assert json.loads(answer)["Location"].startswith(f"https://{host}:9870/")
        return sorted(settings.cluster)

    def console_pages(self, host, *paths):
        """Sign in to a node's web console from outside, and return some of its pages."""
        files = self.machines[0].files
        trust = ("--cacert", files.secrets / "ca.pem")
        form = ("-d", "user=admin", "--data-urlencode", f"secret={read_profile(files.admin_profile).secret}")
        token = json.loads(self.curl(*trust, "-H", "Loggos-Token: none", *form, f"https://{host}:8090/sign-in"))["token"]
        return [self.curl(*trust, "-H", f"Loggos-Token: {token}", f"https://{host}:8090{path}") for path in paths]


@pytest.fixture
def site(tmp_path):
    if not may_make_networks():
        pytest.skip("this user may not create network namespaces")
    if shutil.which("curl") is None:
        pytest.skip("curl is not installed")
    with ExitStack() as stack:
        yield NetworkedMachines(stack, tmp_path)


@pytest.mark.parametrize("numbers", [(1,), pytest.param((1, 2, 3), marks=pytest.mark.full)], ids=["one", "three"])
def test_nodes_behind_nat_never_dial_their_own_advertised_addresses(site, numbers):
    if shutil.which("nft") is None:
        pytest.skip("nftables is not installed")
    hosts = [f"{SUBNET}.{number}" for number in numbers]
    for number, host in zip(numbers, hosts, strict=True):
        site.start(site.network.add_machine_behind_nat(number), "--advertise", host, "--listen", "0.0.0.0")
    site.wait_for_voters(*hosts)
    site.deploy()
    for number in numbers:
        site.wait_for_replicas(number)
    assert site.check_from_outside() == [f"{host}:2181" for host in hosts]
    assert site.network.hairpin_packets() == 0
    site.loggos("status")
    script = f"loggos topic create events --partitions 6 && {SEND}"
    assert "50 records" in site.loggos("run", "--role", "admin", "--", "sh", "-c", script)
    assert site.network.hairpin_packets() == 0
    if len(numbers) > 1:
        assert "50" in site.loggos("topic", "tail", "events", "--from", "earliest", "--quiet", 15)
        site.loggos("topic", "show", "events")
        nodes, topics, files = site.console_pages(hosts[0], "/nodes/show?id=1", "/topics", "/files")
        assert f"{hosts[0]}:2181" in nodes and "events" in topics and "written-by" in files
        site.loggos("backup", "create", site.folder / "backups", "--unencrypted")
        job = write_files(site.folder / "job", {"words.py": JOB}) / "words.py"
        site.loggos("fs", "put", job, "/input")
        paths = ("--input", "loggos:///input", "--output", "loggos:///output")
        site.loggos("job", "submit", f"{job}:words", *paths, "--id", "words", "--workers", 3, "--cpu", 0.2, "--memory", "512MiB")
        wait_for(lambda: "part-" in site.loggos("fs", "ls", "/output", check=False), "the job ends", poll_s=2)
        assert site.network.hairpin_packets() == 0


def test_a_running_node_and_its_tasks_follow_the_machine_without_writing_its_configuration(site):
    machine = site.start(site.network.add_machine(1))
    site.deploy()
    configuration = machine.files.config.read_text()
    site.network.renumber(machine.prefix, 11)
    site.wait_for_replicas(11)
    site.wait_for_voters(f"{SUBNET}.11")
    assert site.check_from_outside() == [f"{SUBNET}.11:2181"]
    assert machine.files.config.read_text() == configuration

    machine.kill()
    site.network.renumber(machine.prefix, 21)
    site.network.ip(machine.prefix, f"addr add {SUBNET}.22/24 dev eth0")
    command = [*machine.prefix, *LOGGOS, "node", "--config", str(machine.files.config)]
    ambiguous = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=DEADLINE_S)
    assert ambiguous.returncode == 1 and "`loggos join ADDRESS-OF-ANY-NODE --advertise" in ambiguous.stderr


def test_nodes_that_have_all_moved_or_exchanged_addresses_meet_at_one_seed(site):
    machines = [site.start(site.network.add_machine(number)) for number in (1, 2, 3)]
    site.wait_for_voters(*(f"{SUBNET}.{number}" for number in (1, 2, 3)))
    for numbers in ((11, 12, 13), (12, 13, 11)):
        for machine, number in zip(machines, numbers, strict=True):
            machine.kill()
            site.network.renumber(machine.prefix, number)
        for machine in machines:  # the seed starts last
            machine.start("join", f"{SUBNET}.{numbers[-1]}")
        site.wait_for_voters(*(f"{SUBNET}.{number}" for number in numbers))


@pytest.mark.full
def test_running_nodes_that_all_move_need_only_a_seed_and_their_tasks_follow(site):
    machines = [site.start(site.network.add_machine(number)) for number in (1, 2, 3)]
    site.wait_for_voters(*(f"{SUBNET}.{number}" for number in (1, 2, 3)))
    site.deploy()
    site.loggos("secure", "update-profile")
    for number, machine in enumerate(machines, 11):
        site.network.renumber(machine.prefix, number)
    for machine in machines[:2]:
        wait_for(lambda machine=machine: "follows its machine" in machine.errors.read_text(), "the node has moved")
        assert "is running" in site.loggos("join", f"{SUBNET}.13", *machine.flags, on=machine.prefix)
    for numbers in ((11, 12, 13), (11, 12, 23)):  # a single node needs no seed
        if 23 in numbers:
            site.network.renumber(machines[2].prefix, 23)
        site.wait_for_voters(*(f"{SUBNET}.{number}" for number in numbers))
        cluster = [f"{SUBNET}.{number}:2181" for number in numbers]
        for number in numbers:
            site.wait_for_replicas(
                number, lambda variables, cluster=cluster: sorted(variables["LOGGOS_CLUSTER"].split(",")) == cluster
            )
        assert site.check_from_outside() == cluster


@pytest.mark.full
def test_a_node_follows_its_host_name_to_another_address(site):
    hosts = site.folder / "hosts"
    hosts.write_text(f"{SUBNET}.1 one.test\n")
    with_hosts = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(hosts)]
    machine = site.start([*site.network.add_machine(1), *with_hosts], "--advertise", "one.test")
    site.deploy()
    site.network.renumber(machine.prefix, 11)
    hosts.write_text(f"{SUBNET}.11 one.test\n")
    site.wait_for_replicas(11)
