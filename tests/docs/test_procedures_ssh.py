"""A laptop that reaches only port 22 of the nodes works with a profile's `ssh`: "Your laptop" in docs/reference/nodes.md."""

import json
import shutil
import tomllib

import psutil
import pytest

from tests.databases.postgres import programs
from tests.docs.procedures.deployment import HERE, SERVES, join_commands
from tests.fleet import databases
from tests.sshd import SSHD, Keys, needs_sshd

pytestmark = [
    pytest.mark.full,
    pytest.mark.timeout(1_800),
    needs_sshd,
    pytest.mark.skipif(shutil.which("nft") is None, reason="nftables is not installed"),
    pytest.mark.skipif(not databases.are_installed(), reason="needs PostgreSQL and Redis"),
]

DESTINATIONS = ["root@10.0.0.1", "ssh://root@10.0.0.2:22", "third"]
FIREWALL = """
table ip laptop {
    chain output { type filter hook output priority filter; ip daddr 10.0.0.0/24 tcp dport != 22 counter drop; }
}
"""
CONSOLE = "curl -fsS -m 60 http://127.0.0.1:8090"
NEEDS_VPN = "does not use the profile's ssh"


class Story:
    """Each public method is a chapter."""

    def __init__(self, site, root):
        self.site = site
        self.laptop = site.laptop
        self._keys = Keys(root / "keys")
        self._token = ""

    def set_up(self):
        self.site.add_extra("sql")
        self.site.nodes = [self.site.machine(number) for number in (1, 2, 3)]
        for machine in self.site.nodes:
            machine.variables = {name: value for name, value in machine.variables.items() if not name.startswith(("PIP_", "UV_"))}
            machine.variables |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(programs.wheels())}
            machine.run("echo 10.0.0.2 second.internal >> /etc/hosts")
            machine.path("sshd_config").write_text(self._keys.server_config())
            machine.run(f"mkdir -m 755 /run/sshd; {SSHD} -f $PWD/sshd_config")
        first, *others = self.site.nodes
        for machine, join in zip(others, join_commands(first.start("loggos init", until="loggos members ls")), strict=True):
            machine.start(join, until=SERVES)
        self.site.await_voters(3)
        self.site.take_profile(first)
        self.laptop.edit("admin.profile", "user =", f"ssh = {json.dumps(DESTINATIONS)}\nuser =")
        self._configure_ssh()
        self.laptop.path("firewall").write_text(FIREWALL)
        self.laptop.run("nft -f firewall")

    def _configure_ssh(self, *lines):
        text = self._keys.client_config(*lines, "Host third", "HostName 10.0.0.3", "User root")
        self.laptop.path("/etc/ssh/ssh_config").write_text(text)

    def _profile(self, name):
        return tomllib.loads(self.laptop.path(f"{name}.profile").read_text())

    def operate(self):
        run = self.laptop.run
        self.laptop.until("loggos status")
        assert "10.0.0.3" in run("loggos members ls")
        run("loggos topic create rounds; loggos znode create /greeting hello")
        assert "hello" in run("loggos znode get /greeting --cluster second.internal:2181")
        run("head -c 20000000 /dev/urandom > up; loggos fs put up /file; loggos fs get /file down; cmp up down")
        assert "TOKEN" in run("echo value | loggos secret set TOKEN; loggos secret ls")
        run("loggos alert ls")
        assert "cannot" not in self.laptop.attempt("loggos backup status")[1]
        assert "needs a VPN" in run("loggos client-config kazoo")

    def rewrite_profiles(self):
        self.laptop.run("loggos secure update-profile; loggos user rotate admin; loggos user add alice")
        assert self._profile("admin")["ssh"] == DESTINATIONS
        assert "ssh" not in self._profile("alice")

    def deploy(self):
        run = self.laptop.run
        shutil.copytree(HERE / "app", self.laptop.home / "app")
        self.laptop.edit("app/fleet.toml", "[service", "[postgres.db]\nreplicas = 1\n\n[service")
        run("loggos grant role:greeters coordination /greeting --op read; loggos fleet apply app")
        run("loggos fleet logs greeter; loggos fleet why greeter")
        assert "42" in run("echo 42 | loggos fleet exec greeter -- cat")
        assert "42" in run("loggos db psql db -- -Atc 'SELECT 6 * 7' < /dev/null")

    def open_console(self):
        self.laptop.start("loggos console", until="http://127.0.0.1:8090")
        form = f"-d user=admin --data-urlencode secret={self._profile('admin')['secret']}"
        self._token = json.loads(self.laptop.run(f"{CONSOLE}/sign-in -H 'Loggos-Token: none' {form}"))["token"]
        self._await_pages()
        query = "--data-urlencode 'query=FROM system.topics'"
        assert "rounds" in self.laptop.run(f"{CONSOLE}/sql/run {query} -H 'Loggos-Token: {self._token}'")

    def _await_pages(self):
        for page, text in {"services": "greeter", "topics": "rounds", "files": "file", "znodes": "greeting"}.items():
            self.laptop.until(f"{CONSOLE}/{page} -H 'Loggos-Token: {self._token}' | grep -o '>{text}<'", text)

    def check_that_nothing_went_directly(self):
        assert "counter packets 0 " in self.laptop.run("nft list ruleset")

    def explain_failures(self):
        for command, code in {"topic tail rounds": 3, "topic send rounds < /dev/null": 3, "sql 'FROM topics.rounds'": 2}.items():
            assert NEEDS_VPN in self.laptop.run(f"loggos {command}", code)
        self._configure_ssh(f"IdentityFile {self._keys.folder}/stranger")
        for command in ("status", "members ls", "fleet ls", "db ls", "fs ls /", "znode ls /", "topic ls", "console --port 0"):
            code, output = self.laptop.attempt(f"loggos {command}")
            assert code and "Permission denied (publickey)" in output and "Start" not in output
        self._configure_ssh()

    def lose_the_first_machine(self):
        self.site.nodes[0].destroy()
        self.laptop.until("loggos znode create /later", "using SSH to ssh://root@10.0.0.2:22")
        self.laptop.until(f"{CONSOLE}/znodes -H 'Loggos-Token: {self._token}' | grep -o '>later<'", "later")
        self._await_pages()
        assert "10.0.0.1" in self.laptop.run("loggos status", code=1)

    def kill_the_console(self):
        (console,) = psutil.Process(self.laptop.server.pid).children()
        count = "cat /proc/[0-9]*/cmdline | grep -ac '/sock[s]'"
        self.laptop.run(count)
        console.kill()
        self.laptop.until(count, "0", code=1)


def test_a_laptop_outside_the_private_network_works_through_ssh(site, tmp_path):
    story = Story(site, tmp_path)
    story.set_up()
    story.operate()
    story.rewrite_profiles()
    story.deploy()
    story.open_console()
    story.check_that_nothing_went_directly()
    story.explain_failures()
    story.lose_the_first_machine()
    story.kill_the_console()
