"""The life of one installed machine, on Debian 12 and 13: an upgrade, a power cut, changed settings, faults, and its end."""

import pytest

from loggos import __version__
from tests.fleet.image_archives import busybox_layer, oci_members, write_archive
from tests.guest import steps
from tests.guest.image import DEBIAN_12, DEBIAN_13, ROOT
from tests.guest.steps import AS_ADMIN, ROOT_RELEASE, unit

pytestmark = [pytest.mark.full, pytest.mark.timeout(3_600)]

SITE = """\
[service.site]
command = "exec busybox httpd -f -p $LOGGOS_HOST:$PORT"
route = "site.localhost"
"""
CONTAINER = """\
[task.container]
image = "image.tar"
command = ["busybox", "su", "shop", "-c", "id -un"]
"""


def deploy_site(guest):
    guest.write("site/fleet.toml", SITE)
    guest.write("site/index.html", "welcome")
    guest.run(f"{AS_ADMIN} loggos fleet apply site")
    check_site(guest)


def check_site(guest):
    assert guest.until(f"curl -fs -m 20 -H 'Host: site.localhost' http://{guest.host}:8000/") == "welcome"


def upgrade_from_the_root_release(guest, *, repeats_install):
    steps.install_wheel(guest, ROOT_RELEASE)
    guest.run("sudo loggos init --install")
    # That release's runner starts only after this repair.
    guest.run("""sed -i 's/ --hide "[^"]*"//g' /etc/systemd/system/loggos-runner.service; systemctl daemon-reload""")
    steps.write_data(guest, "released")
    deploy_site(guest)
    assert steps.users_of(guest, "loggos") == {"root"}
    steps.copy_wheel(guest)
    install, restart = steps.printed("docs/upgrades.md", "Upgrade by hand")
    guest.run(install)
    guest.run("sudo loggos init --install" if repeats_install else restart)
    assert steps.users_of(guest, "loggos") == {"loggos"}
    guest.run("test ! -e /var/lib/private/loggos-fleet")
    check_site(guest)


def lose_power(guest):
    guest.run("sync")  # pip does not
    steps.write_data(guest, "acknowledged")
    guest.cut_power()
    guest.boot()
    check_site(guest)
    steps.check_data(guest, "acknowledged")


def change_settings(guest):
    task = guest.run("pidof busybox")
    guest.run("sudo loggos init --install --zone west")
    assert guest.json("loggos members ls")["members"][0]["zone"] == "west"
    assert guest.json("sudo loggos restart --keep-tasks")["version"] == __version__
    for old, new in ((8080, 8085), (8085, 8080)):
        guest.run(f"grep -q '= {old}$' /etc/loggos/node.toml; sed -i 's/= {old}$/= {new}/' /etc/loggos/node.toml")
        guest.run("sudo loggos restart --keep-tasks --timeout 1m")
    assert guest.run("pidof busybox") == task
    guest.run(r"sed -i '/^\[fleet\]/a task_ports = [21000, 21009]' /etc/loggos/node.toml")
    assert "omit --keep-tasks" in guest.run("sudo loggos restart --keep-tasks", code=2)
    guest.run("sudo loggos init --install")
    check_site(guest)
    assert f"{guest.host}:2100" in guest.run("ps -o args= -C busybox")


def make_mistakes(guest):
    node = unit(guest, "loggos", "MainPID")
    guest.run("cp -p /etc/loggos/node.toml .; install -m 600 /dev/null /etc/own.pem")
    guest.run(r"""sed -i '/^\[security\]/a certificate = "/etc/own.pem"\nca = "/etc/own.pem"' /etc/loggos/node.toml""")
    assert "cannot read /etc/own.pem" in guest.run("sudo loggos restart", code=2)
    guest.run("sed 's#/var/lib/loggos-fleet#/usr/share#' node.toml > /etc/loggos/node.toml")
    assert "choose an empty directory" in guest.run("sudo loggos restart", code=2)
    guest.run("sed 's/= 8080$/= 2181/' node.toml > /etc/loggos/node.toml")
    assert "give each its own" in guest.run("sudo loggos restart", code=2)
    guest.run("mv node.toml /etc/loggos; chmod 700 /opt/loggos")
    assert "install Loggos and its Python in /opt" in guest.run("sudo loggos init --install", code=2)
    guest.run("chmod 755 /opt/loggos")
    assert unit(guest, "loggos", "MainPID") == node

    guest.run("systemctl stop loggos; systemd-run --unit squatter busybox httpd -f -p 2181")
    assert "2181" in guest.run("sudo loggos init --install", code=1)
    guest.write("/run/systemd/system/loggos-runner.service.d/fault.conf", "[Service]\nNoExecPaths=/var/lib/loggos-fleet")
    guest.run("systemctl stop squatter")
    assert "trial task failed" in guest.run("sudo loggos restart --force", code=1)
    guest.run("rm -r /run/systemd/system/loggos-runner.service.d; sudo loggos restart")


def run_a_container_that_changes_its_user(guest):
    write_archive(guest.shared / "image.tar", oci_members([busybox_layer()]))
    guest.write("container/fleet.toml", CONTAINER)
    guest.run(f"cp /srv/shared/image.tar container; {AS_ADMIN} loggos fleet apply container")
    assert guest.run(f"{AS_ADMIN} loggos fleet logs container").endswith("shop")


def do_maintenance(guest):
    guest.run("sudo loggos members maintain 1")
    guest.reboot()
    guest.until("loggos members ls | grep maintenance")
    guest.run("sudo loggos members maintain 1 --cancel")
    check_site(guest)


def boot_at_another_address(guest):
    guest.host += "0"
    guest.reboot()
    check_site(guest)
    guest.until(f"{AS_ADMIN} loggos status --only | grep {guest.host}:9092")
    assert "node is running" in guest.run(f"sudo loggos join {guest.host}")


def rotate_the_ca(guest):
    guest.run(f"{AS_ADMIN} loggos secure rotate-ca; loggos secure update-profile; loggos secure rotate-ca --finish --yes")
    check_site(guest)


def hang(guest):
    runner, node = (unit(guest, name, "MainPID") for name in ("loggos-runner", "loggos"))
    guest.run(f"kill -STOP {runner} {node}")
    guest.until(f"test ! -e /proc/{runner} && test ! -e /proc/{node}")
    check_site(guest)


def recover_as_root(guest):
    guest.run("systemctl stop loggos; sudo loggos recover --data /var/lib/loggos --yes; systemctl start loggos")
    assert guest.run("find /var/lib/loggos /etc/loggos/secrets ! -user loggos") == ""
    check_site(guest)


def uninstall_and_restore(guest):
    guest.run("sudo loggos uninstall")
    assert guest.run("find /etc/systemd -name 'loggos*'; ps -o args= -u loggos,loggos-tasks,loggos-proxy", None) == ""
    guest.run("sudo loggos init --install")
    guest.run("echo a long passphrase | sudo loggos backup /mnt/backups/loggos --passphrase-file -")
    assert "add --yes" in guest.run("sudo loggos uninstall --purge", code=2)
    check_site(guest)
    guest.run("touch /var/lib/loggos/notes.txt; sudo loggos uninstall --purge --yes")
    assert guest.run("rm /var/lib/loggos/notes.txt; rmdir /var/lib/loggos; find /etc /var/lib -name 'loggos*'") == ""
    guest.run("echo a long passphrase | sudo loggos init --restore /mnt/backups/loggos --install --passphrase-file -")
    check_site(guest)


def install_by_hand(guest):
    guest.run("sudo loggos uninstall --purge --yes")
    text = (ROOT / "docs/operations.md").read_text("utf-8")
    guest.write("/etc/systemd/system/loggos.service", text.split("```ini\n")[1].split("```")[0])
    config = text.split("```toml\n")[1].split("\n2 = ")[0]  # the other voters do not exist
    guest.write("/etc/loggos.toml", config.replace("10.0.0.1", guest.host))
    guest.run("sudo systemctl enable --now loggos")
    guest.run(f"loggos status --cluster {guest.host}:2181")
    assert "not written by --install" in guest.run("sudo loggos uninstall", code=2)


def secure_by_hand(guest):
    secrets = "/var/lib/loggos-secrets"
    guest.run(f"loggos secure init {secrets}")
    guest.run("sed -i '/^StateDirectory/s/$/ loggos-secrets/' /etc/systemd/system/loggos.service; systemctl daemon-reload")
    guest.write("section", f'\n[security]\nmode = "mixed"\nsecrets = "{secrets}"\n')
    guest.run("cat section >> /etc/loggos.toml; systemctl restart loggos")
    guest.run(f"loggos user add admin --role admin --secrets {secrets} --cluster {guest.host}:8080")
    guest.run("export LOGGOS_PROFILE=admin.profile; loggos secure enforce --yes; systemctl restart loggos; loggos znode ls /")


@pytest.mark.parametrize("suite", [DEBIAN_12, DEBIAN_13])
def test_a_machine_keeps_its_data_and_its_service_through_every_procedure(boot, suite):
    guest = boot(suite, number=1 if suite == DEBIAN_12 else 2)
    upgrade_from_the_root_release(guest, repeats_install=suite == DEBIAN_12)
    lose_power(guest)
    change_settings(guest)
    make_mistakes(guest)
    run_a_container_that_changes_its_user(guest)
    do_maintenance(guest)
    rotate_the_ca(guest)
    boot_at_another_address(guest)
    hang(guest)
    recover_as_root(guest)
    uninstall_and_restore(guest)
    steps.check_data(guest, "released")
    install_by_hand(guest)
    secure_by_hand(guest)
