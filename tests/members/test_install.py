"""`--install`, with a stand-in as the only `systemctl` on the PATH, and a temporary directory for the unit."""

import json
import socket
import sys
from contextlib import ExitStack

import pytest

from loggos.cli.init_cluster import prepare_founder
from loggos.cli.node_files import INIT_PENDING, NodeFiles
from loggos.cli.node_settings import MachineOptions
from loggos.client.admin_api import AdminClient
from loggos.security.profile import load_profile
from tests.cli.kit import error_line, loggos
from tests.members import systemctl
from tests.members.machines import eventually
from tests.reserved_ports import reserved_base

pytestmark = pytest.mark.process


class SystemdMachine:
    def __init__(self, root, base_port):
        self.units = root / "units"
        self.units.mkdir(parents=True)
        self.files = NodeFiles.locate(root / "100% $data")
        self.options = MachineOptions("127.0.0.1", base_port)
        program = root / "systemctl"
        program.write_text(f'#!/bin/sh\nexec "{sys.executable}" "{systemctl.__file__}" "{self.units}" "$@"\n')
        program.chmod(0o700)
        self._path = str(root)
        self._flags = ["--data", str(self.files.data), "--advertise", "127.0.0.1", "--base-port", str(base_port)]
        self._flags += ["--install", "--unit-dir", str(self.units)]

    def install(self, *words):
        return json.loads(loggos(*words, *self._flags, "--json", PATH=self._path).stdout)

    def refused(self, *words, code):
        return error_line(*words, *self._flags, code=code, PATH=self._path)

    def without_founding(self):
        """Set the machine up so that `init` only has to install its node."""
        config = prepare_founder(self.files, self.options)
        self.files.write(INIT_PENDING, None)
        return config


@pytest.fixture
def machines(tmp_path):
    base = reserved_base(2)
    with ExitStack() as stack:
        found = [SystemdMachine(tmp_path / str(number), base + 10 * number) for number in range(2)]
        for machine in found:
            stack.callback(systemctl.stop, machine.units)
        yield found


@pytest.mark.full
def test_installed_nodes_run_when_their_commands_return(machines):
    first, second = machines
    started = first.install("init")
    admin = load_profile(started["profile"])
    api = AdminClient(admin.consoles, admin)
    assert len(api.call("members/list")) == 1
    calls = (first.units / "calls").read_text().splitlines()
    assert calls[:3] == ["show --property=Version", "daemon-reload", "restart loggos.service"]

    _, _, address, token = started["join"][0].split()
    joined = second.install("join", address, token)
    assert api.at([joined["console"]]).call("members/authorities")
    assert token not in (second.units / "loggos.service").read_text()
    eventually(lambda: api.call("members/list")[1]["is_caught_up"], "the node catches up")
    before = systemctl.running(second.units).pid
    assert second.install("join", address, token, "--zone", "west")["node"] == 2
    assert systemctl.running(second.units).pid != before
    eventually(lambda: api.call("members/list")[1]["zone"] == "west", "the restarted node has its zone")


@pytest.mark.full
def test_a_node_that_exits_at_once_is_reported(machines):
    machine = machines[0]
    config = machine.without_founding()
    with socket.create_server(("127.0.0.1", config.ports.zookeeper)):
        assert "loggos.service is installed, but the node has exited" in machine.refused("init", code=1)
    assert str(config.ports.zookeeper) in (machine.units / "journal").read_text()


def test_a_failure_of_systemctl_is_reported(machines):
    machine = machines[0]
    (machine.units / "show").write_text("System has not been booted with systemd")
    assert "--install needs systemd" in machine.refused("init", code=2)
    assert not machine.files.directory.exists()
    (machine.units / "show").unlink()
    (machine.units / "restart").write_text("masked")
    machine.without_founding()
    assert "`systemctl restart loggos.service` failed: masked" in machine.refused("init", code=2)
