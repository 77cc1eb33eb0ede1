"""A real service that its CPU quota starves, on one node."""

import os
import signal

import pytest

from tests.databases.postgres.kit import apply
from tests.fleet.runner.harness import may_use_cgroups
from tests.fleet.running import running_fleet
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.process]

# At a tenth of a core, it needs 10 s to start, and 8 s for each answer after its first.
SERVER = """
import itertools, os, socket, time

def compute(cpu_s):
    until_s = time.process_time() + cpu_s
    while time.process_time() < until_s:
        pass

compute(1)
listener = socket.create_server((os.environ["LOGGOS_HOST"], int(os.environ["PORT"])))
for number in itertools.count():
    with listener.accept()[0] as connection:
        if connection.recv(4096):
            compute(0.8 if number > 2 else 0)
            connection.sendall(b"HTTP/1.1 200 OK\\r\\nContent-Length: 0\\r\\n\\r\\n")
            print("answered", flush=True)
"""
FLEET_FILE = """
[service.slow]
command = ["python", "-S", "{server}"]
code = false
cpu_limit = 0.1
start_timeout = "6s"
stop_timeout = "1s"
ready = "tcp"
live = "/"
"""


def test_a_starved_service_starts_late_and_stays_until_it_is_stopped(tmp_path):
    if not may_use_cgroups():
        pytest.skip("this user may not create cgroups")
    (tmp_path / "server.py").write_text(SERVER)
    with running_fleet(1) as fleet:
        apply(fleet, tmp_path, FLEET_FILE.format(server=tmp_path / "server.py"))
        (task,) = fleet.ready("slow")
        wait_for(lambda: fleet.cli("fleet", "logs", "slow").stdout.count("answered") >= 6, "late answers", poll_s=2)
        assert fleet.tasks("slow") == [task]

        os.kill(task["pid"], signal.SIGSTOP)
        wait_for(lambda: fleet.tasks("slow", "ended"), "its replacement", poll_s=1)
        assert "liveness check failed" in str(fleet.call("fleet.show", name="slow")["changes"])
