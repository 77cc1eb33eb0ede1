"""Bare machines have no Python, install packages without the internet, and are reached from the laptop with `ssh`."""

import pytest

pytestmark = [pytest.mark.full, pytest.mark.timeout(1_800)]

BOOT_ID = "cat /proc/sys/kernel/random/boot_id"
SANDBOX = "systemd-run --quiet --wait --pipe -p DynamicUser=yes -p PrivateNetwork=yes -p ProtectSystem=strict -p Delegate=yes"


@pytest.mark.parametrize("kind", ["containers", "guests"])
def test_a_bare_machine_installs_packages_and_survives_a_reboot_and_a_power_cut(kind, request):
    site = request.getfixturevalue(kind)
    (machine,) = site.add(1)
    assert machine.run("systemctl is-system-running --wait || systemctl --failed") == "running"
    machine.run("command -v python3 nft psql redis-server", code=1)
    site.laptop.leave_private_network()
    site.laptop.run("ssh admin@a 'sudo apt-get update && sudo DEBIAN_FRONTEND=noninteractive apt-get install -qy nftables'")
    machine.run("nft add table inet before_reboot; echo shared > /mnt/file")
    assert site.laptop.run("ssh root@a hostname; cat /mnt/file").split() == ["a", "shared"]
    assert machine.run(f"{SANDBOX} ls /sys/class/net") == "lo"

    sleeper = site.laptop.launch("ssh root@a 'echo started; sleep 600'")
    sleeper.wait_for("started")
    sleeper.kill()

    first_boot = machine.run(BOOT_ID)
    machine.reboot()
    assert machine.run(BOOT_ID) != first_boot
    assert machine.run("nft list tables") == ""
    machine.cut_power()
    machine.boot()
    machine.run("ls /srv/wheels/msgspec-*")
