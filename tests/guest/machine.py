"""A running Debian guest. Its kernel is User-Mode Linux, an ordinary process that needs no KVM and has no Landlock."""

import json
import os
import signal
import socket
import subprocess
import time
from contextlib import suppress

from tests.guest import image
from tests.operations.members.network import SUBNET

PATIENCE_S = 600  # for a boot, a shutdown, a line of output or a condition
WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
MEMORY_MB = 4096


def memory_advice(shm):
    """Return what is wrong with /dev/shm, given its `statvfs`, or "". A guest's memory is a file there."""
    free_mb = shm.f_bavail * shm.f_frsize >> 20
    if shm.f_flag & os.ST_NOEXEC:
        fault = "is mounted noexec"
    elif free_mb < MEMORY_MB:
        fault = f"has only {free_mb} MB free"
    else:
        return ""
    return (
        f"A guest keeps up to {MEMORY_MB} MB of executable memory in /dev/shm, which {fault}. "
        "Run `mount -o remount,exec,size=12g /dev/shm`, or start the container with `--tmpfs /dev/shm:rw,exec,size=12g`."
    )


def kernel_command(network, number, host, memory_mb, shared):
    """Return the command that boots the file `disk` of the current folder, with the console on standard output."""
    cores = sorted(os.sched_getaffinity(0))
    core = cores[(WORKER + number) % len(cores)]
    return [
        *(*network.switch, "setpriv", "--pdeathsig=KILL"),
        *("taskset", "-c", str(core)),  # each system call switches between two host processes
        *("linux.uml", f"mem={memory_mb}M", "ubd0=disk", "root=/dev/ubda", "rw", "uml_dir=.", f"hostfs={shared}"),
        *("con=null", "ssl=null", "con0=null,fd:1", f"ADDRESS={host}"),
        f"vec0:transport=tap,ifname=port{number},mac=02:00:00:00:00:{number:02x}",
    ]


def add_port(network, number):
    network.ip(network.switch, f"tuntap add port{number} mode tap", f"link set port{number} master br0 up")
    network.ip(network.switch, f"link set port{number} gso_max_segs 1")  # the guest's card drops frames above the MTU


class Shell:
    """Shortcuts for a machine that has the method `run`."""

    def json(self, command):
        """Return what a command prints with --json."""
        return json.loads(self.run(f"{command} --json").splitlines()[-1])

    def until(self, script):
        """Repeat a script until it succeeds, and return its output."""
        again = f'[ $SECONDS -lt {PATIENCE_S // 2} ] || {{ echo "$out"; exit 1; }}; sleep 2'
        return self.run(f'until out=$( ({script}) 2>&1); do {again}; done; echo "$out"')

    def write(self, path, text):
        self.run(f"mkdir -p \"$(dirname '{path}')\"; cat > '{path}' <<'END-OF-FILE'\n{text}\nEND-OF-FILE")


class Guest(Shell):
    """A guest on its own copy of the disk, with the address SUBNET.`number` in a private network.

    `shared` is a folder that the guest sees as /srv/shared. Everything that the guest runs is printed, for a failing test.
    """

    def __init__(self, folder, suite, network, number, memory_mb=MEMORY_MB):
        self.host = f"{SUBNET}.{number}"
        self.shared = folder / "shared"
        self.shared.mkdir(parents=True)
        self._folder = folder
        self._network = network
        self._number = number
        self._memory_mb = memory_mb
        self._process = None
        image.call("cp", "--sparse=always", "--reflink=auto", image.disk(suite), folder / "disk")
        add_port(network, number)

    def close(self):
        self.cut_power()
        (self._folder / "disk").unlink()

    def run(self, script, code=0):
        """Run a script as root with `bash -e`, check its exit code unless `code` is None, and return its output."""
        print(f"{time.strftime('%T')} {self.host}# {script}", flush=True)
        self._line.sendall(json.dumps(script).encode() + b"\n")
        exit_code, output = self._response()
        assert code in (None, exit_code), f"`{script}` exited with {exit_code}:\n{output}"
        return output.strip()

    def boot(self):
        """Start the guest, and return once it runs scripts. Its services may still be starting."""
        self._line, theirs = socket.socketpair()
        self._line.settimeout(PATIENCE_S)
        self._responses = self._line.makefile("rb")
        command = kernel_command(self._network, self._number, self.host, self._memory_mb, self.shared)
        command.append(f"ssl1=fd:{theirs.fileno()}")
        with theirs, (self._folder / "console.log").open("ab") as console:
            streams = {"stdin": subprocess.DEVNULL, "stdout": console, "stderr": console, "pass_fds": [theirs.fileno()]}
            self._process = subprocess.Popen(command, cwd=self._folder, start_new_session=True, **streams)
        self._response()

    def begin_shutdown(self):
        print(f"{time.strftime('%T')} {self.host} shuts down", flush=True)
        self._line.sendall(b'"systemctl poweroff"\n')

    def wait_until_off(self):
        self._process.wait(PATIENCE_S)
        self.cut_power()

    def reboot(self):
        self.begin_shutdown()
        self.wait_until_off()
        self.boot()

    def cut_power(self):
        """Stop at once. Whatever the guest's kernel has not sent to its disk is lost."""
        if self._process is not None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            self._process = None
            with self._line, self._responses, suppress(OSError):
                self._responses.read()  # ends once the kernel's helper processes have released the disk and the network card
            print(f"{time.strftime('%T')} {self.host} is off", flush=True)

    @property
    def is_running(self):
        return self._process is not None and self._process.poll() is None

    def _response(self):
        lines = []
        for value in map(json.loads, self._responses):
            if isinstance(value, int):
                return value, "".join(lines)
            print(f"    {value}", end="", flush=True)
            lines.append(value)
        advice = memory_advice(os.statvfs("/dev/shm"))
        raise AssertionError(f"the guest has stopped: see {self._folder / 'console.log'}\n{advice}")
