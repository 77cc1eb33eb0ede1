"""Volumes on an installed machine: who can read them, and what they outlast."""

import pytest

from tests.fleet.image_archives import busybox_layer, oci_members, write_archive
from tests.guest import steps
from tests.guest.steps import AS_ADMIN

pytestmark = [pytest.mark.full, pytest.mark.timeout(1_800)]

VOLUMES = "/var/lib/loggos-fleet/volumes"
SERVE = "cd $LOGGOS_VOLUME_DATA && umask 077 && echo start >> starts && sync starts . && exec busybox httpd -f -p $PORT"
SHOP = f"""
[application]
name = "shop"

[service.plain]
command = "{SERVE}"
code = false
volumes.data = {{ backup = "id -un > $LOGGOS_VOLUME_DATA/saved" }}

[service.boxed]
image = "/srv/shared/image.tar"
command = "{SERVE.replace("sync", "busybox sync")}"
volumes.data = {{ path = "/data", backup = "id -un > /data/saved" }}
"""
BLOG = """
[application]
name = "blog"

[service.web]
command = "sleep infinity"
code = false
"""


def wait_for_starts(guest, count):
    guest.until(f"test $(cat {VOLUMES}/shop.*/starts | wc -l) = {2 * count}")


def test_volumes_are_private_and_outlast_a_power_cut_and_a_restore(boot):
    guest = boot()
    steps.install_wheel(guest)
    guest.run("sudo loggos init --install")
    write_archive(guest.shared / "image.tar", oci_members([busybox_layer()], User="shop"))
    for name, text in (("shop", SHOP), ("blog", BLOG)):
        guest.write(f"{name}/fleet.toml", text)
        guest.run(f"{AS_ADMIN} loggos fleet apply {name}")
    wait_for_starts(guest, 1)
    count = f"sh -c 'ls {guest.run(f'echo {VOLUMES}/*/starts')} 2>/dev/null | wc -l'"
    assert guest.run(count) == "2"
    assert guest.run(f"{AS_ADMIN} loggos fleet exec blog -- {count} 2>/dev/null") == "0"
    assert guest.run(f"sudo -u loggos {count}") == "0"

    guest.cut_power()
    guest.boot()
    wait_for_starts(guest, 2)
    guest.run("sudo loggos uninstall; sudo loggos init --install")
    wait_for_starts(guest, 3)

    assert guest.json(f"{AS_ADMIN} loggos backup /srv/backups --unencrypted")["warnings"] == []
    guest.run(f"sudo loggos uninstall --purge --yes; test ! -e {VOLUMES}")
    guest.run("sudo loggos init --install --restore /srv/backups --without-secrets")
    wait_for_starts(guest, 4)
    assert guest.run(f"cat {VOLUMES}/shop.*/saved").split() == ["shop", "loggos-app-shop"]
