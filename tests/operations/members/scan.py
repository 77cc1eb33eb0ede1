"""Finds the ports of a test's machine that another namespace of the test's network can connect to."""

import subprocess
import sys

_PROGRAM = """
import socket, sys, time
host, *ports = sys.argv[1:]
sockets = {port: socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) for port in ports}
for port, each in sockets.items():
    each.setblocking(False)
    each.connect_ex((host, int(port)))
time.sleep(float(input()))
print(*(port for port, each in sockets.items() if each.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] in (1, 8)))
"""  # the states ESTABLISHED and CLOSE_WAIT


def reachable(prefix, host, ports, wait_s=0.1):
    """Between namespaces, the kernel completes a handshake within `connect`. A guest needs more time."""
    command = [*prefix, sys.executable, "-Sc", _PROGRAM, host, *map(str, ports)]
    return set(map(int, subprocess.check_output(command, input=str(wait_s), text=True).split()))
