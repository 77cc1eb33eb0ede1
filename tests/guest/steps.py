"""What the guests' tests have in common. Commands come from the manual, unedited."""

import json
import shlex
import shutil
import tomllib

from tests.chaos.releases import require_history
from tests.docs import installation
from tests.guest.image import ROOT, build_wheel, printed
from tests.guest.python_mirror import PYTHON

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
AS_ADMIN = "export LOGGOS_PROFILE=/etc/loggos/admin.profile;"
AS_ALICE = "export LOGGOS_PROFILE=alice.profile;"
ROOT_RELEASE = "0ca8ef90"  # 0.7.0, whose installed node runs as root
OLD_NAMES = f"/opt/loggos/lib/python{PYTHON}/site-packages/earlier_release.pth"
WEBHOOK = r"""
from http.server import BaseHTTPRequestHandler, HTTPServer

class Webhook(BaseHTTPRequestHandler):
    def do_POST(self):
        with open("alerts.jsonl", "ab") as alerts:
            alerts.write(self.rfile.read(int(self.headers["Content-Length"])) + b"\n")
        self.send_response(200)
        self.end_headers()

HTTPServer(("127.0.0.1", 9000), Webhook).serve_forever()
"""


def copy_wheel(guest, commit=None):
    """Put the wheel of a commit or of the working tree into dist/, next to the examples."""
    if commit:
        require_history()
    build_wheel(guest.shared / "dist", commit)
    shutil.copytree(ROOT / "examples", guest.shared / "examples", dirs_exist_ok=True)
    guest.run("rm -rf dist; cp -r /srv/shared/dist /srv/shared/examples .; rm /srv/shared/dist/*")
    if commit:  # The proxy of early releases needs this name, which the guest's Python lacks if it is a copy of conda's.
        guest.write(OLD_NAMES, "import socket; socket.TCP_NOTSENT_LOWAT = 25")
    else:
        guest.run(f"rm -f {OLD_NAMES}")


def install_wheel(guest, commit=None):
    copy_wheel(guest, commit)
    for command in printed("docs/operations.md", "Installation"):
        guest.run(command)


def _link_packages(guest, requirements):
    shutil.copy(installation.__file__, guest.shared)
    guest.run(f"/opt/packages/bin/python /srv/shared/installation.py /opt/loggos {shlex.join(requirements)}")


def remove_extras(guest):
    """Leave only the base's dependencies in /opt/loggos, where the disk has those of all extras. Call it before installing."""
    guest.run("mv /opt/loggos /opt/packages")
    _link_packages(guest, ["pip", *PROJECT["dependencies"]])


def add_extras(guest, *names):
    """Run the manual's command for these extras. It finds their packages in place, because pip takes minutes in a guest."""
    _link_packages(guest, [each for name in names for each in PROJECT["optional-dependencies"][name]])
    (command,) = printed("docs/operations.md", "Extras")
    guest.run(command.replace("[backup]", f"[{','.join(names)}]"))


def set_up_cluster(guest, *flags):
    """Run the manual's commands for one machine, with a webhook in the guest. `init` gets the flags. Return what it prints."""
    guest.write("passphrase.txt", "seven blue lanterns on a hill")
    guest.write("webhook.py", WEBHOOK)
    service = "[Service]\nUser=root\nWorkingDirectory=~\nExecStart=python3 webhook.py\n[Install]\nWantedBy=multi-user.target"
    guest.write("/etc/systemd/system/webhook.service", service)
    guest.run("systemctl enable --now webhook")
    guest.until("curl -so /dev/null http://127.0.0.1:9000")
    commands = [each for each in printed("docs/operations.md", "Set up a cluster") if " join " not in each]
    commands = [each.replace("--install", " ".join(["--install", *flags])) for each in commands]
    installed, *_ = [guest.run(each.replace("https://example.com", "http://127.0.0.1:9000")) for each in commands]
    return installed


def alerts(guest):
    return [json.loads(line) for line in guest.run("cat alerts.jsonl").splitlines()]


def deploy_shop(guest):
    """Follow the fleet guide on a cluster that already has the user alice."""
    for command in printed("docs/guides/fleet.md", "Run on a secured cluster"):
        if command.startswith("loggos grant role:"):
            guest.run(f"sudo {command}")
    guest.run("sudo loggos user set-roles alice --role shop")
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


def peak_mib(guest, service, least):
    """Wait until a service's `replica_peak` is at least so many MiB, and return it."""
    maxima = f"{AS_ADMIN} loggos fleet history {service} replica_peak --csv | tail -n +2 | cut -d, -f7"
    return (
        float(guest.until(f'peak=$({maxima} | sort -n | tail -1); test "${{peak%.*}}" -ge {least << 20} && echo $peak')) / 2**20
    )
