"""The administrator's computer. Its `loggos` runs the working tree, and its `ssh` knows the machines' names and host keys."""

import pty
import subprocess
import time

from tests.docs.procedures.machine import Machine
from tests.guest.bare.machine import DEADLINE_S, launch
from tests.operations.members.network import SUBNET

NUMBER = 100
# Under pytest's variables, Loggos ignores the saved context. The others would lead to the developer's own settings.
FOREIGN_VARIABLES = ("PYTEST_", "PIP_", "UV_", "XDG_", "SSH_")
ONLY_PUBLIC_PORTS = f"""
table inet outside {{
    chain output {{
        type filter hook output priority filter
        ct direction reply accept
        tcp dport {{ 22, 80, 443 }} accept
        ip daddr {SUBNET}.0/24 ip daddr != {SUBNET}.{NUMBER} drop
    }}
}}
"""


class Laptop(Machine):
    """Like the machines, the laptop has the shared folder /mnt, and a pip that installs from /srv/wheels."""

    def __init__(self, stack, site):
        super().__init__(stack, site.network, site.folder, NUMBER)
        self.variables = {name: value for name, value in self.variables.items() if not name.startswith(FOREIGN_VARIABLES)}
        self._stack = stack
        self.path("/etc/ssh/ssh_config.d/00-machines.conf").write_text(site.keys.config.read_text())
        self.path("/etc/pip.conf").write_text((site.debian / "root/etc/pip.conf").read_text())
        mounts = f"mount -n -t tmpfs tmpfs /srv; mkdir /srv/wheels; mount -n --bind -o ro '{site.wheels}' /srv/wheels"
        subprocess.run(["nsenter", f"--target={self._mounts}", "--mount", "sh", "-ec", mounts], check=True)
        self.cut_power()  # commands see only the mounts that exist at this point

    def leave_private_network(self):
        """Drop what the laptop sends to any port of the machines but 22, 80 and 443. The machines still reach the laptop."""
        subprocess.run([*self._in_network, "nft", "-f", "-"], input=ONLY_PUBLIC_PORTS, text=True, check=True)

    def launch(self, command, answer="y"):
        """Start a command on a terminal at which `answer` is typed, and return its `Output`."""
        print(f"{time.strftime('%T')} laptop$ {command}", flush=True)
        keyboard, terminal = pty.openpty()
        keys = self._stack.enter_context(open(keyboard, "wb", buffering=0))  # noqa: SIM115
        keys.write(f"{answer}\n".encode())
        with open(terminal, "rb") as stdin:
            output = launch([*self._shell, command], stdin, env=self.variables)
        self._stack.callback(output.kill)
        output.keys = keys
        return output

    def attempt(self, command, answer="y"):
        """Run a command to its end, and return its exit code and all of its output."""
        output = self.launch(command, answer)
        with output.keys:
            return output.wait(DEADLINE_S)
