"""Bare machines of one kind and a laptop, on a private network."""

import shutil
from contextlib import ExitStack, contextmanager

import pytest

from tests.guest import image, kernel
from tests.guest.bare import root
from tests.guest.bare.container import Container, own_cgroup
from tests.guest.bare.guest import BareGuest
from tests.guest.bare.laptop import Laptop
from tests.guest.bare.machine import Keys
from tests.operations.members.network import PrivateNetwork
from tests.skip_ledger import may_make_networks, may_mount

JOURNAL = "journalctl --unit 'loggos*' --lines 100 --no-hostname 2> /dev/null"


def may_run_containers():
    return root.has_root_and_tools() and may_make_networks() and may_mount() and own_cgroup() is not None


class BareSite:
    """`mnt` is the folder that the laptop and all machines see as /mnt. `machines` holds every machine that was added."""

    def __init__(self, stack, folder, kind):
        self.folder = folder
        self.debian = root.debian()
        self.wheels = root.wheels()
        self.network = PrivateNetwork(stack)
        self.keys = Keys(folder / "keys")
        self.laptop = Laptop(stack, self)
        self.mnt = folder / "mnt"
        self.machines = []
        self._stack = stack
        self._kind = kind

    def add(self, *numbers):
        """Boot a fresh machine for each number, and return them. 1 is the machine a, at 10.0.0.1."""
        added = []
        for number in numbers:
            machine = self._kind(self, number)
            self._stack.callback(machine.close)
            machine.switch_on()
            added.append(machine)
        for machine in added:
            machine.wait_until_on()
        self.machines += added
        return added

    def print_journals(self):
        for machine in self.machines:
            if machine.is_running:
                machine.run(JOURNAL, None)


@contextmanager
def open_site(folder, kind):
    with ExitStack() as stack:
        site = BareSite(stack, folder, kind)
        try:
            yield site
        finally:
            site.print_journals()


@pytest.fixture
def containers(tmp_path):
    """Return a site whose machines are containers."""
    if not may_run_containers():
        pytest.skip("a bare container needs root on Linux, cgroup v2, mmdebstrap, ssh and nft")
    with open_site(tmp_path, Container) as site:
        yield site


@pytest.fixture
def guests(tmp_path):
    """Return a site whose machines are guests."""
    if not (image.may_run_guests() and may_make_networks()):
        pytest.skip("a guest needs root on x86-64 Linux, mmdebstrap, e2fsprogs and user-mode-linux")
    if not all(map(shutil.which, kernel.TOOLS)):
        pytest.skip(f"a kernel module for the guest needs {', '.join(kernel.TOOLS)}")
    with open_site(tmp_path, BareGuest) as site:
        yield site
