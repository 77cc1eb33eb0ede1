"""What the guests' tests have in common. Commands come from the manual, with only the subnet replaced."""

import json
import re
import shutil

from tests.guest.image import ROOT, build_wheel
from tests.members.network import SUBNET

AS_ADMIN = "export LOGGOS_PROFILE=/etc/loggos/admin.profile;"
AS_ALICE = "export LOGGOS_PROFILE=alice.profile;"
LAST_RELEASE = "0ca8ef90"


def printed(page, heading):
    """Return the commands that a section of a page shows on lines of their own."""
    section = re.split(rf"\n#+ {heading}\n", (ROOT / page).read_text("utf-8"))[1].split("\n#")[0]
    commands = re.findall(r"^(?:\$ |    (?=sudo ))(.*?)(?: +# .*)?$", section, re.MULTILINE)
    assert commands, f"{page} has no commands under {heading}"
    return [command.replace("10.0.0.", f"{SUBNET}.") for command in commands]


def copy_wheel(guest, commit=None):
    """Put the wheel of a commit or of the working tree into dist/, next to the examples."""
    build_wheel(guest.shared / "dist", commit)
    shutil.copytree(ROOT / "examples", guest.shared / "examples", dirs_exist_ok=True)
    guest.run("rm -rf dist; cp -r /srv/shared/dist /srv/shared/examples .; rm /srv/shared/dist/*")


def install_wheel(guest, commit=None):
    copy_wheel(guest, commit)
    for command in printed("docs/operations.md", "Installation"):
        guest.run(command)


def deploy_shop(guest):
    """Follow the fleet guide on a cluster that already has the user alice."""
    for command in printed("docs/guides/fleet.md", "Run on a secured cluster"):
        if command.startswith("loggos grant role:"):
            guest.run(f"sudo {command}")
    guest.run("sudo loggos user set-roles alice --role shop")
    # User-Mode Linux has one core, and the shop reserves more.
    guest.run(r"sed -i '/^\[fleet\]/a cpu = 2' /etc/loggos/node.toml; sudo loggos restart --keep-tasks")
    guest.run(f"{AS_ALICE} loggos fleet apply examples/shop")


def order(guest, product):
    """Place an order as soon as the shop serves, and return its id."""
    url = f"http://{guest.host}:8000/orders?product={product}"
    return json.loads(guest.until(f"curl -fs -m 60 -X POST -H 'Host: shop.localhost' '{url}'"))["id"]


def write_data(guest, name):
    guest.until(f"{AS_ADMIN} loggos status")
    guest.run(f"{AS_ADMIN} echo {name} | tee {name} | loggos topic send {name}; loggos fs put {name} /")
    guest.run(f"{AS_ADMIN} loggos znode create /{name} {name}")


def check_data(guest, name):
    guest.until(f"{AS_ADMIN} loggos status")
    for command in (f"znode get /{name}", f"fs cat /{name}", f"topic tail {name} --from earliest --quiet 10"):
        assert guest.run(f"{AS_ADMIN} loggos {command}") == name


def unit(guest, name, *properties):
    return " ".join(guest.run(f"systemctl show -P {each} {name}") for each in properties)


def users_of(guest, name):
    """Return the users of a unit's processes."""
    pids = f"find /sys/fs/cgroup/system.slice/{name}.service -name cgroup.procs | xargs cat 2>/dev/null | xargs"
    return set(guest.run(f'ps -o user:30= -p "$({pids})"').split())
