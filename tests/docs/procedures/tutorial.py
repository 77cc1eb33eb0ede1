"""The beginning of docs/production.md on bare machines of either kind: the cluster, the site, and a visitor who signs in."""

import re
import shutil
import ssl
import time

from tests.docs.procedures.pages import block, printed
from tests.docs.procedures.visitor import HOST, Visitor
from tests.fleet import pebble
from tests.fleet.notes import NOTES, PASSWORD


class Tutorial:
    """`nodes` are the machines at which the site's name points. The CA and the visitor are on the laptop.

    The laptop reaches only the ports 22, 80 and 443, and so does the calling thread until `stack` closes.
    """

    def __init__(self, site, stack):
        self.site = site
        self.nodes = []
        self.laptop = laptop = site.laptop
        laptop.leave_private_network()
        stack.enter_context(laptop.in_network())
        self.ca = stack.enter_context(pebble.running_pebble(laptop.home / "ca", 80, host=laptop.address, target="10.0.0.1"))
        self.visitor = Visitor(self, ssl.create_default_context(cadata=self.ca.root()))
        self.project = shutil.copytree(NOTES, laptop.home / "notes")
        laptop.path("/etc/roots.pem").write_text(self.ca.root())
        laptop.variables["SSL_CERT_FILE"] = "/etc/roots.pem"

    def rent(self, *numbers):
        """Return fresh machines that trust the CA's root, as real ones trust that of Let's Encrypt."""
        machines = self.site.add(*numbers)
        for machine in machines:
            machine.write("/usr/local/share/ca-certificates/pebble.crt", self.ca.root())
            machine.run("cat /usr/local/share/ca-certificates/pebble.crt >> /etc/ssl/certs/ca-certificates.crt")
        return machines

    def point_dns_at(self, machines):
        self.nodes = machines
        records = "".join(f"{machine.host} {HOST}\n" for machine in machines)
        self.laptop.path("/etc/hosts").write_text(f"{records}127.0.0.1 localhost\n")
        for machine in machines:
            machine.write("/etc/hosts", f"{records}127.0.0.1 localhost\n127.0.1.1 {machine.name}")

    def run(self, command, **options):
        """Run a command on the laptop, in the application's folder."""
        return self.laptop.run(f"cd notes; {command}", **options)

    def run_setup(self, command):
        """Run `loggos setup`, after which all three nodes must vote."""
        began_s = time.monotonic()
        output = self.laptop.run(command)
        print(f"=== `{command}` took {time.monotonic() - began_s:.0f} s", flush=True)
        assert len(re.findall(r" (?:leader|voter) +up", self.laptop.run("loggos members ls"))) == 3
        return output

    def set_up_machines(self):
        """Make a cluster of `nodes`, which are by default the fresh machines a, b and c."""
        self.point_dns_at(self.nodes or self.rent(1, 2, 3))
        self.run_setup(printed("loggos setup root@a root@b root@c"))

    def deploy(self):
        """Deploy the site on the cluster of the laptop's context, and wait until the visitor has signed in."""
        text = block("production.md", "[application]").replace("env = { ", 'env = { SUMMARY_SECONDS = "0", ')
        text, count = re.subn(r"(?m)^directory = .*", f'directory = "{self.ca.directory}"\nca = "pebble-ca"', text)
        assert count == 1
        (self.project / "fleet.toml").write_text(text)
        self.laptop.until("loggos status")
        self.run(f"loggos secret set pebble-ca < {self.ca.bundle}")
        self.run(printed("loggos secret set SECRET_KEY --generate --app notes"))
        self.run(printed("loggos fleet apply"))
        create_user = printed("loggos fleet exec notes -- python manage.py createsuperuser")
        unattended = create_user.replace("python", f"env DJANGO_SUPERUSER_PASSWORD='{PASSWORD}' python")
        self.run(f"{unattended} --noinput --username ada --email ada@example.org")
        assert "PONG" in self.run("loggos fleet exec notes.redis -- redis-cli ping")
        self.visitor.sign_in()

    def print_diagnosis(self):
        for words in ("status", "db show notes.db", "db show notes.redis", "fleet why"):
            self.laptop.attempt(f"loggos {words}")
