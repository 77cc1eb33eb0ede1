"""Which node a client asks: one on its own machine, and another when that is killed."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.files.nodes import nearest_first
from loggos.testing import start_cluster
from tests.interop.cluster import eventually


def test_a_node_on_this_machine_is_asked_first():
    far, farther, here = "http://203.0.113.9:9870", "http://[2001:db8::1]:9870", "http://localhost:9870"
    assert nearest_first([far, farther, here, far]) == [here, far, farther]


@pytest.mark.process
def test_reads_resume_and_writes_and_renames_are_made_once_whichever_node_dies(tmp_path):
    (tmp_path / "large").write_bytes(content := random.Random(1).randbytes(30 << 20))
    with start_cluster(3, files=True) as cluster, ThreadPoolExecutor(1) as thread:
        fs, written = LoggosFileSystem(cluster.hosts), []
        fs.put_file(str(tmp_path / "large"), "/large")

        def write(node):
            for number in range(30):
                fs.pipe_file("/next", name := f"/d/{node}-{number}".encode(), "create")
                fs.mv("/next", name.decode())
                written.append(name)

        for node in (1, 2, 3):
            eventually("all is on three nodes", lambda: not fs.api.get("FSCK")["underReplicated"])
            pieces, writing = fs.stream("/large"), thread.submit(write, node)
            first = next(pieces)
            cluster.faults.kill(node)
            assert first + b"".join(pieces) == content
            writing.result()
            cluster.faults.heal()
        assert fs.cat("/d/*") == {name.decode(): name for name in written}
