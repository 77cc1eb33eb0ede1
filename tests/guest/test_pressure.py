"""A starved and a full machine with cgroup v2 and systemd, where the node cannot see other users' processes.

The guest's kernel has no pressure files, so this also covers the estimate from the load average.
"""

import pytest

from tests.guest import steps
from tests.guest.steps import AS_ADMIN

pytestmark = [pytest.mark.full, pytest.mark.timeout(1_800)]

FLEET = """\
[service.web]
command = 'exec python3 -m http.server --bind "$LOGGOS_HOST" "$PORT"'
route = "web.localhost"
ready = "/"
live = "/"
"""
HOG = """
import time

def share_left():
    kib = {line.split()[0]: int(line.split()[1]) for line in open("/proc/meminfo")}
    return kib["MemAvailable:"] / kib["MemTotal:"]

held = []
while True:
    if share_left() > 0.04:
        held.append(b"x" * (4 << 20))
    else:
        time.sleep(1)
"""
PROGRAMS = {  # by the kind of problem: the program's name, and the command that runs it
    "cpu_pressure": ("sha256sum", "sh -c 'for each in $(seq 20); do sha256sum /dev/zero & done; wait'"),
    "memory_pressure": ("python3", 'python3 "$PWD/hog.py"'),
}


def replicas(guest):
    return [(task["id"], task["restarts"]) for task in guest.json(f"{AS_ADMIN} loggos fleet show web")["tasks"]]


def test_the_program_that_exhausts_a_machine_is_named_and_the_site_serves(boot):
    guest = boot()
    steps.install_wheel(guest)
    guest.run("sudo loggos init --install")
    guest.write("site/fleet.toml", FLEET)
    guest.write("hog.py", HOG)
    guest.run(f"{AS_ADMIN} loggos fleet apply site")
    before = replicas(guest)
    for kind, (name, command) in PROGRAMS.items():
        guest.run(f"sudo systemd-run --unit {kind} {command}")
        guest.until(f"{AS_ADMIN} sleep 10; loggos status --json | grep {kind}")
        (problem,) = [each for each in guest.json(f"{AS_ADMIN} loggos status")["problems"] if each["kind"].endswith("_pressure")]
        assert (problem["kind"], f"stop the program `{name}`" in problem["remedy"]) == (kind, True), problem
        guest.run(f"curl -fs -m 10 -H 'Host: web.localhost' http://{guest.host}:8000/")
        guest.run(f"sudo systemctl stop {kind}")
        guest.until(f"{AS_ADMIN} loggos status --json > status && ! grep _pressure status")
    assert replicas(guest) == before
