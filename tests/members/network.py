"""A private network of namespaces: one with a switch, and one per machine. None of it touches the host's own network."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack

SUBNET = "10.77.0"


class PrivateNetwork:
    """`switch` is the command prefix that runs a program on the switch, which has the address SUBNET.254."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        _, self.switch = self._namespace()
        self.ip(self.switch, "link add br0 type bridge", f"addr add {SUBNET}.254/24 dev br0", "link set br0 up")

    def add_machine(self, number: int) -> list[str]:
        """Create a namespace with the address SUBNET.`number`, and return the command prefix that enters it."""
        pid, prefix = self._namespace()
        port = f"port{number}"
        self.ip(self.switch, f"link add {port} type veth peer name eth0 netns {pid}", f"link set {port} master br0 up")
        self.ip(prefix, f"addr add {SUBNET}.{number}/24 dev eth0", "link set eth0 up")
        return prefix

    def unplug(self, number: int) -> None:
        """Disconnect a machine, so that its peers get no answer at all."""
        self.ip(self.switch, f"link set port{number} down")

    def ip(self, prefix: list[str], *commands: str) -> None:
        """Run commands of `ip` in the namespace that `prefix` enters."""
        subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True, check=True)

    def _namespace(self) -> tuple[int, list[str]]:
        """The namespace lasts until its `cat` sees the end of its input, so it does not outlive the test's process."""
        command = ["unshare", "--net", "sh", "-c", "echo ready; exec cat"]
        holder = self._stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout.readline() == b"ready\n"
        prefix = ["nsenter", f"--net=/proc/{holder.pid}/ns/net"]
        self.ip(prefix, "link set lo up")
        return holder.pid, prefix
