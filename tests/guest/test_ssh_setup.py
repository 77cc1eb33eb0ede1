"""`loggos setup` on bare machines, beyond what the production tutorial does: interruptions, mistakes, and further machines."""

import json
import time
from contextlib import ExitStack

import pytest

from tests.docs.procedures.pages import printed
from tests.docs.procedures.tutorial import Tutorial
from tests.fleet import pebble
from tests.guest import steps

pytestmark = [pytest.mark.full, pytest.mark.timeout(3_600)]

STEPS = (
    "root@a: installing packages",
    "root@a: installing Python",
    "root@a: installing Loggos",
    "root@a: checking the machine",
    "root@a: starting the cluster",
    "root@b: joining the cluster",
    "root@c: joining the cluster",
    "checking the cluster",
)
WATCH_COMMAND_LINES = """
while sleep 0.1; do
    grep -las 'loggos1[-]' /proc/[0-9]*/cmdline >> /run/tokens-seen
    grep -las 'join' /proc/[0-9]*/cmdline >> /run/joins-seen
done
"""


def members(laptop):
    listed = json.loads(laptop.output_of("loggos members ls --json"))["members"]
    return [(each["address"].partition(":")[0], each["role"]) for each in listed if each["is_connected"]]


@pytest.mark.skipif(not pebble.HAS_PEBBLE, reason="needs Pebble")
def test_a_setup_that_is_killed_at_each_step_gives_the_tutorials_site(containers):
    with ExitStack() as stack:
        tutorial = Tutorial(containers, stack)
        tutorial.nodes = tutorial.rent(1, 2, 3)
        for note in STEPS:
            run = containers.laptop.launch(printed("loggos setup root@a root@b root@c"))
            run.wait_for(note)
            time.sleep(0.5)  # a step's note comes before its connection; the kill is harmless at any moment
            run.kill()
        tutorial.set_up_machines()
        tutorial.deploy()
        assert [role for _, role in members(containers.laptop)] == ["voter"] * 3


def test_a_machine_that_loses_power_during_a_step_is_set_up_by_the_next_run(containers):
    laptop = containers.laptop
    first, second = containers.add(1, 2)
    command = "loggos setup admin@a admin@b"
    for note, machine, process in (
        ("admin@a: installing packages", first, "[d]pkg .*--unpack"),
        ("admin@a: installing Python", first, "[u]v python install"),
        ("admin@a: installing Loggos", first, "[p]ip install"),
        ("admin@a: starting the cluster", first, "[l]oggos.local.prepare|[l]oggos-control"),
        ("admin@b: joining the cluster", second, "[l]oggos join"),
    ):
        run = laptop.launch(command)
        run.wait_for(note)
        machine.run(f"until pgrep -f '{process}'; do test $SECONDS -lt 600; sleep 0.05; done")  # [] hides this line itself
        machine.cut_power()
        run.kill()
        machine.boot()
    output = laptop.run(command)
    assert "node 2 becomes a voter once another machine joins" in output
    assert members(laptop) == [("10.0.0.1", "voter"), ("10.0.0.2", "learner")]
    assert laptop.run("loggos run --constraint 'node = 2' -- echo served").endswith("served\n")


def test_one_machine_grows_to_four_and_mistakes_change_nothing(containers):
    laptop = containers.laptop
    laptop.leave_private_network()
    first, second, third, fourth = containers.add(1, 2, 3, 4)
    assert "are the same machine" in laptop.run("loggos setup root@a admin@10.0.0.1", code=2)
    assert "nothing was changed" in laptop.run("loggos setup root@a", code=1, answer="n")
    fourth.run("rm -f /etc/sudoers.d/*; gpasswd --delete admin sudo || true")
    assert "cannot become root on admin@d" in laptop.run("loggos setup root@a admin@d", code=1)
    assert "Host key verification failed" in laptop.run(
        f"sed -i.all /^10.0.0.1/d {containers.keys.known_hosts}; loggos setup root@a --yes </dev/null", code=1
    )
    laptop.run(f"mv {containers.keys.known_hosts}.all {containers.keys.known_hosts}")
    first.run("test ! -e /opt/loggos-versions; ! command -v python3")

    began = time.monotonic()
    assert "Cluster 'loggos' has 1 node, of which 1 is up." in laptop.run("loggos setup root@a --extra backup")
    print(f"=== one machine took {time.monotonic() - began:.0f} s")
    assert first.run("systemctl is-enabled postgresql redis-server pgbouncer", code=1).split() == ["disabled"] * 3
    first.run("systemctl is-active pgbouncer.service pgbouncer.socket", code=3)
    node = steps.unit(first, "loggos", "MainPID")
    assert "also name one of that cluster's machines" in laptop.run("loggos setup root@b", code=2)

    second.write("/run/watch.sh", WATCH_COMMAND_LINES)
    second.run("systemd-run --unit watch sh /run/watch.sh")
    output = laptop.run(printed("loggos setup root@a root@b root@c root@d"))
    assert "loggos1-" not in output
    assert second.run("systemctl stop watch; cat /run/tokens-seen") == "" != second.run("cat /run/joins-seen")
    assert members(laptop) == [(f"10.0.0.{number}", "voter") for number in (1, 2, 3)] + [("10.0.0.4", "learner")]
    third.run("/opt/loggos/bin/python -c 'import s3fs'")
    assert steps.unit(first, "loggos", "MainPID") == node
    assert "Nothing to upgrade" in laptop.run("loggos upgrade")

    laptop.run("loggos members remove 4 --yes")
    assert "was removed from the cluster" in laptop.run("loggos setup root@a root@d", code=1)
    laptop.run("rm -r ~/.config/loggos")  # as on another computer
    result = json.loads(laptop.output_of("loggos setup root@c root@b root@a --json"))
    assert [each["node"] for each in result["machines"]] == [3, 2, 1]
    laptop.until("loggos status")
