import shutil
from contextlib import ExitStack, suppress

import pytest

from tests.guest import image, kernel
from tests.guest.bare.site import containers, guests  # noqa: F401
from tests.guest.machine import MEMORY_MB, Guest
from tests.operations.members.network import PrivateNetwork
from tests.skip_ledger import may_make_networks


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def network(stack):
    if not (image.may_run_guests() and may_make_networks()):
        pytest.skip("a guest needs root on x86-64 Linux, mmdebstrap, e2fsprogs and user-mode-linux")
    return PrivateNetwork(stack)


def print_journal(guest):
    with suppress(OSError):
        if guest.is_running:
            guest.run("journalctl -u 'loggos*' --lines 600 --no-hostname | grep -v audit | tail -100", None)


@pytest.fixture
def boot(stack, network, tmp_path, request):
    """Return a function that boots a fresh guest."""
    is_full = request.node.get_closest_marker("full") is not None
    if is_full and not all(map(shutil.which, kernel.TOOLS)):
        pytest.skip(f"a kernel module for the guest needs {', '.join(kernel.TOOLS)}")

    def boot(suite=image.DEBIAN_13, number=1, memory_mb=MEMORY_MB):
        guest = Guest(tmp_path / f"guest{number}", suite, network, number, memory_mb)
        stack.callback(guest.close)
        stack.callback(print_journal, guest)
        guest.boot()
        if is_full:
            kernel.add_nftables(guest)
        return guest

    return boot
