"""A machine of namespaces, with its own address, processes, /etc, /var/lib and /run. It changes none of the host's."""

import ctypes
import json
import os
import pty
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil

from loggos.fleet.runner.layout import Layout
from tests.cli.kit import DEADLINE_S, environment
from tests.live_processes import with_word
from tests.waiting import wait_for, wait_gone

# /mnt is common to all machines.
MOUNTS = """
mount -n -t tmpfs -o mode=755 tmpfs /run
mkdir /run/etc /run/overlay
mount -n -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/overlay overlay /etc
rm -rf /etc/loggos /etc/loggos.toml
mount -n --bind ../lib /var/lib
mount -n --bind ../../mnt /mnt
"""
COVER_CGROUPS = "mount -n -t tmpfs -o ro tmpfs /sys/fs/cgroup"  # or a runner that loses power leaves its cgroups on the host
# A first deployment installs Patroni and the application's packages on each machine, and all machines share the host's cores.
APPLY_DEADLINE_S = 3 * DEADLINE_S
SUDO = 'exec env -u LOGGOS_PROFILE "$@"'


class Machine:
    """Runs shell commands as root in `home`, with `variables`. Its address is 10.0.0.`number`, and `python` runs its Loggos."""

    def __init__(self, stack, network, root, number, has_cgroups=False, python=sys.executable):
        self.home = root / str(number) / "home"
        self.log = self.home.parent / "output"
        programs = self.home.parent / "bin"
        for folder in (self.home, programs, self.home.parent / "lib", root / "mnt"):
            folder.mkdir(parents=True, exist_ok=True)
        for name, script in {"loggos": f'exec "{python}" -m loggos "$@"', "sudo": SUDO}.items():
            (programs / name).write_text(f"#!/bin/sh\n{script}\n")
            (programs / name).chmod(0o755)
        inherited = {name: value for name, value in environment().items() if not name.lower().endswith("_proxy")}
        self.variables = inherited | {"HOME": str(self.home), "PATH": f"{programs}:{os.environ['PATH']}"}
        self._network = network
        self._number = number
        self._in_network = network.add_machine(number)
        self.set_address(f"10.0.0.{number}")
        mounts = MOUNTS if has_cgroups else MOUNTS + COVER_CGROUPS
        self._mounts = self._hold(stack, [*self._in_network, "unshare", "--mount", "--propagation=private"], mounts)
        self._processes = stack.enter_context(ExitStack())
        self.cut_power()

    def _hold(self, stack, prefix, script=""):
        """Return the pid of a process that keeps namespaces until `stack` closes its input."""
        command = [*prefix, "sh", "-ec", f"{script}\necho ready; cat; exit"]
        holder = stack.enter_context(subprocess.Popen(command, cwd=self.home, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout.readline() == b"ready\n"
        return holder.pid

    def cut_power(self):
        """End all of the machine's processes at once. Its files stay."""
        self._processes.close()
        self._background = self._processes.enter_context(ExitStack())
        prefix = ["nsenter", f"--target={self._mounts}", "--net", "--mount", "unshare", "--pid", "--fork", "--mount-proc"]
        holder = self._hold(self._processes, [*prefix, "--ipc"], "mount -n -t tmpfs tmpfs /dev/shm")
        (self._init,) = psutil.Process(holder).children()
        namespaces = ["--net", "--mount", "--pid", "--ipc"]
        self._shell = ["nsenter", f"--target={self._init.pid}", *namespaces, "env", "-C", self.home, "sh", "-ec"]

    def shut_down(self):
        """Stop the runner and then the node, as systemd does, and switch the machine off."""
        (runner,) = with_word(self._init.children(), "loggos.fleet.runner")
        lock = Layout(Path(json.loads(runner.cmdline()[-1])["directory"])).lock
        self.run(f"flock {lock} sleep infinity > /dev/null 2>&1 &")  # or the agent would start another runner
        runner.terminate()
        wait_gone([runner])
        self.stop()
        self.cut_power()

    def destroy(self):
        """Make the machine vanish, without closing its connections. Its files stay only for their logs."""
        self._network.unplug(self._number)
        self.cut_power()

    def plug_in(self):
        """Connect a machine again that `destroy` has made vanish."""
        self._network.ip(self._network.switch, f"link set port{self._number} up")

    @contextmanager
    def in_network(self):
        """Move this thread, and the threads and processes that it starts, into the machine's network."""
        setns = ctypes.CDLL(None).setns
        with open("/proc/thread-self/ns/net") as own, open(f"/proc/{self._mounts}/ns/net") as other:
            assert setns(other.fileno(), 0) == 0
            try:
                yield
            finally:
                assert setns(own.fileno(), 0) == 0

    def set_address(self, address):
        self.address = address
        commands = ("addr flush dev eth0", f"addr add {address}/24 dev eth0", "route replace default via 10.0.0.254")
        self._network.ip(self._in_network, *commands)

    def add_interface(self, name, address):
        """Connect a further interface to the switch."""
        port = f"{name}of{self._number}"
        link = f"link add {port} type veth peer name {name} netns {self._mounts}"
        self._network.ip(self._network.switch, link, f"link set {port} master br0 up")
        self._network.ip(self._in_network, f"addr add {address} dev {name}", f"link set {name} up")

    def path(self, name):
        """Return the path at which the test reaches a file of the machine."""
        return Path(f"/proc/{self._mounts}/root{self.home / name}")

    def edit(self, name, old, new):
        text = self.path(name).read_text()
        assert old in text, text
        self.path(name).write_text(text.replace(old, new, 1))

    def attempt(self, command, answer="y"):
        """Run a command on a terminal at which `answer` is typed, and return its exit code and all of its output."""
        deadline_s = APPLY_DEADLINE_S if "loggos fleet apply" in command else DEADLINE_S
        keyboard, terminal = pty.openpty()
        with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb") as stdin:
            keys.write(f"{answer}\n".encode())
            streams = {"stdin": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "start_new_session": True}
            done = subprocess.run([*self._shell, command], env=self.variables, text=True, timeout=deadline_s, **streams)
        print(f"{time.strftime('%X')} {self.address}$ {command}\n{done.stdout[:3000]}", end="", flush=True)
        return done.returncode, done.stdout

    def output_of(self, command):
        """Return the standard output of a command, whatever its exit code. Nothing is printed."""
        streams = {"stdin": subprocess.DEVNULL, "capture_output": True, "start_new_session": True}
        return subprocess.run([*self._shell, command], env=self.variables, text=True, timeout=DEADLINE_S, **streams).stdout

    def run(self, command, code=0, answer="y"):
        """Return the output of a command, which must exit with `code`."""
        exit_code, output = self.attempt(command, answer)
        assert exit_code == code, f"{self.address}$ {command}\n{output}"
        return output

    def until(self, command, text="", code=0):
        """Repeat a command until it exits with `code` and prints `text`."""

        def is_done():
            exit_code, output = self.attempt(command)
            return (exit_code == code and text in output) or time.sleep(1)

        wait_for(is_done, f"{self.address}$ {command}", DEADLINE_S)

    def start(self, command=None, until=""):
        """Start a server, by default the last one, and return its output once that has `until`. There is no systemd."""
        self.command = (command or self.command).replace(" --install", "")
        print(f"{self.address}$ {self.command} &", flush=True)
        with self.log.open("ab") as log:
            begin = log.tell()
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, "start_new_session": True}
            self.server = subprocess.Popen([*self._shell, f"exec {self.command}"], env=self.variables, **streams)
        self._background.enter_context(self.server)
        output = lambda: self.log.read_bytes()[begin:].decode(errors="replace")
        wait_for(lambda: until in output() or self.server.poll() is not None, self.command)
        assert self.server.poll() is None, output()
        return output()

    def stop(self):
        """Stop the server with SIGTERM."""
        with suppress(psutil.NoSuchProcess):
            psutil.Process(self.server.pid).children()[0].terminate()
        assert self.server.wait(DEADLINE_S) == 0
