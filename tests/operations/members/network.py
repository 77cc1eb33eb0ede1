"""A private network of namespaces: one with a switch, and one per machine. None of it touches the host's own network."""

from __future__ import annotations

import re
import subprocess
from contextlib import ExitStack

SUBNET = "10.0.0"  # that of the manual, so that its commands run unedited
INNER_SUBNET = "192.168.77"
_NAT_RULES = f"""
table ip router {{
    chain inbound {{ type nat hook prerouting priority dstnat; iifname "eth0" dnat to {INNER_SUBNET}.2; }}
    chain outbound {{ type nat hook postrouting priority srcnat; oifname "eth0" masquerade; }}
    chain hairpin {{ type filter hook input priority filter; iifname "inner" meta l4proto tcp counter drop; }}
}}
"""


class PrivateNetwork:
    """`switch` is the command prefix that runs a program on the switch, which has the address SUBNET.254."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._routers: list[list[str]] = []
        _, self.switch = self._namespace()
        self.ip(self.switch, "link add br0 type bridge", f"addr add {SUBNET}.254/24 dev br0", "link set br0 up")

    def add_machine(self, number: int) -> list[str]:
        """Create a namespace with the address SUBNET.`number`, and return the command prefix that enters it."""
        pid, prefix = self._namespace()
        port = f"port{number}"
        self.ip(self.switch, f"link add {port} type veth peer name eth0 netns {pid}", f"link set {port} master br0 up")
        self.ip(prefix, f"addr add {SUBNET}.{number}/24 dev eth0", "link set eth0 up")
        return prefix

    def add_machine_behind_nat(self, number: int) -> list[str]:
        """Like `add_machine`, but SUBNET.`number` belongs to a router that forwards all ports, and does not hairpin."""
        router = self.add_machine(number)
        self._routers.append(router)
        pid, prefix = self._namespace()
        self.ip(router, f"link add inner type veth peer name eth0 netns {pid}")
        self.ip(router, f"addr add {INNER_SUBNET}.1/24 dev inner", "link set inner up")
        self.ip(
            prefix, f"addr add {INNER_SUBNET}.2/24 dev eth0", "link set eth0 up", f"route add {SUBNET}.0/24 via {INNER_SUBNET}.1"
        )
        subprocess.run([*router, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"], check=True)
        subprocess.run([*router, "nft", "-f", "-"], input=_NAT_RULES, text=True, check=True)
        return prefix

    def hairpin_packets(self) -> int:
        """Return how many packets the machines behind NAT have sent to their own outer addresses."""
        rules = [subprocess.check_output([*router, "nft", "list", "ruleset"], text=True) for router in self._routers]
        return sum(int(re.search(r"counter packets (\d+)", each)[1]) for each in rules)

    def renumber(self, prefix: list[str], number: int) -> None:
        """Give a machine the address SUBNET.`number` in place of its own, as DHCP might."""
        self.ip(prefix, "addr flush dev eth0", f"addr add {SUBNET}.{number}/24 dev eth0")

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
