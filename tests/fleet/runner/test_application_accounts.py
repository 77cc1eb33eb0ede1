"""Applications on a real node whose runner has accounts, as under --install."""

import os
import subprocess

import pytest

from tests.cli.kit import LOGGOS, environment
from tests.fleet.runner.harness import may_change_users
from tests.fleet.runner.test_accounts import launcher_in
from tests.keys.nodes import http, running_node
from tests.reserved_ports import free_ports
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.process,
    pytest.mark.full,
    pytest.mark.skipif(not may_change_users(), reason="cannot run processes as other users"),
]


def test_sessions_have_their_application_s_account_which_is_removed_with_it(tmp_path):
    client, console, peer, api = free_ports(4)
    config = f"""
        id = 1
        data = "state"
        voters.1 = "127.0.0.1:{peer}"
        ports = {{ zookeeper = {client}, console = {console} }}
        fleet = {{ port = {api}, runner = "external", directory = "{tmp_path}/runner" }}
    """
    options = {"env": {**environment(), "LOGGOS_CLUSTER": f"127.0.0.1:{client}"}, "cwd": tmp_path, "stdout": subprocess.PIPE}

    def fleet(*words):
        return subprocess.run([*LOGGOS, "fleet", *words], input=b"", check=True, timeout=90, **options).stdout

    with launcher_in(tmp_path) as runner:
        with running_node(tmp_path, config):
            wait_for(lambda: '"limits"' in http(console, "/status")[1], "the runner")
            for name in ("shop", "blog"):
                crashing = '[service.web]\ncommand = "false"\ncode = false\ncpu = 0.01\nmemory = "64MiB"'
                (tmp_path / "fleet.toml").write_text(f'[application]\nname = "{name}"\n{crashing}')
                fleet("apply", "--detach")
            shell = subprocess.Popen([*LOGGOS, "fleet", "exec", "shop"], stdin=subprocess.PIPE, bufsize=0, **options)
            shell.stdin.write(b"touch file; echo $PWD/file\n")
            path = shell.stdout.readline().decode().strip()
            assert fleet("exec", "blog", "--", "sh", "-c", f"cat {path} || id -un") == b"loggos-app-blog\n"
        with shell, running_node(tmp_path, config):  # the session outlasts a restart of its node
            assert shell.communicate(b"cat file && id -un\n", 90)[0] == b"loggos-app-shop\n"
            fleet("stop", "--remove", "--yes", "shop")
            wait_for(lambda: sorted(os.listdir(runner.layout.accounts)) == ["app-blog", "proxy", "tasks"], "the removal")
