"""The addresses on which the proxy listens, in a network namespace of its own."""

import subprocess
import sys

import pytest

from loggos.fleet.fleet_file.reader import read_fleet_file
from tests.cli.kit import DEADLINE_S, environment
from tests.skip_ledger import may_make_networks

pytestmark = [pytest.mark.process, pytest.mark.skipif(not may_make_networks(), reason="cannot create network namespaces")]

PROGRAM = """
import socket, subprocess, sys

subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
hosts = ["127.0.0.1", "127.0.0.2", *["::1"] * (b"::1" in subprocess.check_output(["ip", "address"]))]
with subprocess.Popen([sys.executable, "-m", "loggos", "proxy", "--route=*=127.0.0.1:9"], stdout=subprocess.PIPE) as proxy:
    try:
        proxy.stdout.readline()
        for host in hosts:
            socket.create_connection((host, 8000)).close()
    finally:
        proxy.terminate()
"""


def test_the_proxy_listens_beyond_the_nodes_address(tmp_path):
    (tmp_path / "fleet.toml").write_text("[proxy]\nall_interfaces = true\n")
    (proxy,) = read_fleet_file(tmp_path).specs
    variables = environment(LOGGOS_HOST="127.0.0.1", PORT="8000", **dict(proxy.environment))
    subprocess.run(["unshare", "--net", sys.executable, "-c", PROGRAM], env=variables, timeout=DEADLINE_S, check=True)
