"""What the benchmarks say that processes use, and how `ps` shows them."""

from __future__ import annotations

import os
import subprocess
import sys

import psutil
import pytest

from loggos.host.processes import child_environment, process_tree, rss_bytes, tree_bytes

FORKED = """
import os
kept = bytes(range(256)) * (1 << 17)  # 32 MiB
if os.fork() == 0:
    os.read(0, 1)
    os._exit(0)
print("forked", flush=True)
os.read(0, 1)
"""


@pytest.mark.process
@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system does not fork")
def test_what_forked_processes_share_counts_once() -> None:
    with subprocess.Popen([sys.executable, "-c", FORKED], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None and parent.stdin is not None
        parent.stdout.readline()
        each = [rss_bytes(process) for process in process_tree(parent.pid)]
        reported = tree_bytes(parent.pid)
        parent.stdin.close()
    assert len(each) == 2 and max(each) <= reported <= sum(each) - (24 << 20)


WITH_ROLE = "from loggos.host.process_role import show_role; show_role('data', in_command_line=True); input('named')"


@pytest.mark.process
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_a_role_replaces_the_interpreter_and_keeps_arguments_and_environment() -> None:
    environment = child_environment()
    command = [sys.executable, "-c", WITH_ROLE]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as child:
        assert child.stdout.read(5) == b"named"
        process = psutil.Process(child.pid)
        assert process.name() == "loggos-data"
        assert list(filter(None, process.cmdline())) == ["loggos-data", "-c", WITH_ROLE]
        assert process.environ() == environment
        child.communicate(b"\n")
