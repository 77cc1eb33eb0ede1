"""A machine that was installed with 0.15.0 is upgraded as the manual says. `test_one_machine.py` starts from 0.7.0."""

import pytest

from loggos import __version__
from tests.guest import steps
from tests.guest.test_one_machine import check_site, deploy_site

pytestmark = [pytest.mark.full, pytest.mark.timeout(3_600)]


def test_an_installed_machine_keeps_its_data_and_its_site(boot):
    guest = boot()
    steps.install_wheel(guest, "ea337513")
    guest.run("sudo loggos init --install")
    steps.write_data(guest, "released")
    deploy_site(guest)
    steps.copy_wheel(guest)
    install, restart = steps.printed("docs/upgrades.md", "Upgrade the nodes")
    assert f"Successfully installed loggos-{__version__}" in guest.run(install)
    assert guest.json(restart)["version"] == __version__
    check_site(guest)
    steps.check_data(guest, "released")
