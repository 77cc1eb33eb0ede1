"""What the two kinds of bare machine have in common: an identity, a power switch, and commands over SSH."""

import os
import shlex
import shutil
import signal
import subprocess
import threading
import time
import uuid
from contextlib import suppress
from string import ascii_lowercase

from tests.guest.image import call
from tests.guest.machine import PATIENCE_S, Shell
from tests.operations.members.network import SUBNET
from tests.waiting import wait_for

NAMES = dict(enumerate(ascii_lowercase, 1))  # the machine SUBNET.1 is called a
DEADLINE_S = 1_800  # for one command


def generate_key(path):
    """Create an SSH key, and return its public half."""
    call("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", path)
    return path.with_name(f"{path.name}.pub").read_text()


class Keys:
    """The administrator's SSH key, and the host keys of all machines. `config` is an ssh_config with the machines' names."""

    def __init__(self, folder):
        folder.mkdir()
        self.config = folder / "config"
        self.known_hosts = folder / "known_hosts"
        self.public_key = generate_key(folder / "id")
        aliases = "".join(f"Host {name}\n  HostName {SUBNET}.{number}\n" for number, name in NAMES.items())
        self.config.write_text(f"{aliases}Host *\n  IdentityFile {folder / 'id'}\n  UserKnownHostsFile {self.known_hosts}\n")

    def trust(self, host, public_key):
        with self.known_hosts.open("a") as known_hosts:
            known_hosts.write(f"{host} {public_key}")


class Output:
    """The output of a process that leads its own process group. Its lines are printed and collected as they arrive."""

    def __init__(self, process):
        self.lines = []
        self._process = process
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self):
        with self._process.stdout as stream:
            for line in stream:
                self.lines.append(line.decode(errors="replace"))
                print(f"    {self.lines[-1].rstrip()}", flush=True)

    @property
    def text(self):
        return "".join(self.lines)

    @property
    def is_running(self):
        return self._process.poll() is None

    def wait_for(self, text, deadline_s=DEADLINE_S):
        """Return once the output contains `text`. The process must not end without having printed it."""
        wait_for(lambda: not self._reader.is_alive() or text in self.text, repr(text), deadline_s, poll_s=0.02)
        assert text in self.text, f"the command has ended without printing {text!r}:\n{self.text}"

    def wait(self, deadline_s=DEADLINE_S):
        """Return the exit code and the whole output. After `deadline_s`, kill the process and raise TimeoutExpired."""
        try:
            code = self._process.wait(deadline_s)
        finally:
            self.kill()
        self._reader.join(5)  # a daemon that the command has started may keep the pipe open
        return code, self.text

    def kill(self):
        """Send SIGKILL to the process group, unless its leader has ended."""
        if self.is_running:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()


def launch(command, stdin=subprocess.DEVNULL, **options):
    streams = {"stdin": stdin, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return Output(subprocess.Popen(command, start_new_session=True, **streams, **options))


class BareMachine(Shell):
    """A machine with the address `host` and the host name `name`. The users root and admin accept the site's SSH key.

    A subclass provides `_command`, a process that lasts as long as the machine is on, and `_release`, which follows its end.
    """

    def __init__(self, site, number):
        self.host = f"{SUBNET}.{number}"
        self.name = NAMES[number]
        self._site = site
        self._number = number
        self._folder = site.folder / self.name
        self._folder.mkdir()
        self._process = None
        options = ("BatchMode=yes", "ConnectTimeout=60", "ServerAliveInterval=30", "LogLevel=ERROR")
        self._ssh = [*site.network.switch, "ssh", "-F", site.keys.config, *(f"-o{each}" for each in options), f"root@{self.name}"]

    def _personalize(self, root):
        """Write the files in which this machine differs from the others."""
        files = {
            "etc/hostname": f"{self.name}\n",
            "etc/hosts": f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n",
            "etc/machine-id": f"{uuid.uuid4().hex}\n",
            "root/.ssh/authorized_keys": self._site.keys.public_key,
            "home/admin/.ssh/authorized_keys": self._site.keys.public_key,
        }
        for name, text in files.items():
            (root / name).parent.mkdir(exist_ok=True)
            (root / name).write_text(text)
        self._site.keys.trust(self.host, generate_key(root / "etc/ssh/ssh_host_ed25519_key"))

    def _set_port(self, state):
        self._site.network.ip(self._site.network.switch, f"link set port{self._number} {state}")

    def _say(self, text):
        print(f"{time.strftime('%T')} {self.name}{text}", flush=True)

    def run(self, script, code=0):
        """Run a script as root with `bash -e`, check its exit code unless `code` is None, and return its output."""
        self._say(f"# {script}")
        exit_code, output = launch([*self._ssh, f"LANG=C.UTF-8 COLUMNS=160 exec bash -ec {shlex.quote(script)}"]).wait()
        assert code in (None, exit_code), f"`{script}` exited with {exit_code} on {self.name}:\n{output}"
        return output.strip()

    def switch_on(self):
        """Begin to boot. The machine loses power when the calling thread ends."""
        assert self._process is None
        self._set_port("up")
        with (self._folder / "console.log").open("ab") as console:
            streams = {"stdin": subprocess.DEVNULL, "stdout": console, "stderr": console}
            self._process = subprocess.Popen(self._command(), cwd=self._folder, start_new_session=True, **streams)

    def wait_until_on(self):
        def accepts_ssh():
            assert self.is_running, f"{self.name} has stopped:\n{(self._folder / 'console.log').read_text()[-3000:]}"
            return subprocess.run([*self._ssh, "true"], stdin=subprocess.DEVNULL, capture_output=True).returncode == 0

        wait_for(accepts_ssh, f"sshd on {self.name}", PATIENCE_S, poll_s=0.5)
        self._say(" is on")

    def boot(self):
        """Start the machine, and return once it runs scripts. Its services may still be starting."""
        self.switch_on()
        self.wait_until_on()

    def shut_down(self):
        self.run("systemctl poweroff", None)  # sshd may stop before it has sent the exit code
        self._process.wait(PATIENCE_S)
        self.cut_power()

    def reboot(self):
        self.shut_down()
        self.boot()

    def cut_power(self):
        """Stop at once, without closing any connection. Only a guest loses what its kernel has not sent to the disk."""
        if self._process is not None:
            self._set_port("down")
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            self._release()
            self._process = None
            self._say(" is off")

    def destroy(self):
        """Make the machine vanish. Its files stay until the test ends, and `boot` brings it back."""
        self._set_port("down")
        self.cut_power()

    def close(self):
        self.cut_power()
        shutil.rmtree(self._folder / "root", ignore_errors=True)
        (self._folder / "disk").unlink(missing_ok=True)

    @property
    def is_running(self):
        return self._process is not None and self._process.poll() is None
