"""A machine that was installed with 0.15.0 is upgraded as the manual says. `test_one_machine.py` starts from 0.7.0."""

import pytest

from loggos import __version__
from tests.guest import steps
from tests.guest.test_one_machine import check_site, deploy_site

pytestmark = [pytest.mark.full, pytest.mark.timeout(3_600)]


def turn_the_firewall_on(guest):
    assert guest.run("nft list tables") == ""
    assert "sudo loggos firewall on" in guest.until("sudo loggos status")
    processes = steps.unit(guest, "loggos loggos-runner", "MainPID")
    assert "install the package nftables" in guest.run("mv /usr/sbin/nft .; sudo loggos firewall on", code=1)
    guest.run("mv nft /usr/sbin")
    guest.until("loggos firewall status")
    assert guest.run("sudo loggos firewall off >/dev/null; nft list tables") == ""
    assert guest.json("sudo loggos firewall on")["state"] == "protected"
    assert steps.unit(guest, "loggos loggos-runner", "MainPID") == processes


def test_an_installed_machine_keeps_its_data_and_its_site(boot):
    guest = boot()
    steps.install_wheel(guest, "ea337513")
    guest.run("sudo loggos init --install")
    steps.write_data(guest, "released")
    deploy_site(guest)
    guest.run("systemctl restart loggos")  # so that the node has not imported its admin API when pip replaces it
    steps.copy_wheel(guest)
    install, restart = steps.printed("docs/upgrades.md", "Upgrade by hand")
    assert f"Successfully installed loggos-{__version__}" in guest.run(install)
    assert "`sudo loggos restart` first" in guest.run("sudo loggos firewall on", code=2)
    assert guest.json(restart)["version"] == __version__
    turn_the_firewall_on(guest)
    check_site(guest)
    steps.check_data(guest, "released")
    guest.run("sudo loggos uninstall --purge --yes")
    assert "the firewall is turned off" in guest.run("sudo loggos init --install --no-firewall")
    assert guest.run("nft list tables") == ""
    status = guest.until("sudo loggos status")
    (note,) = [line for line in status.splitlines() if "firewall" in line]
    assert status.startswith("no problems") and "open to each other" in note
