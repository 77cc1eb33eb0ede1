"""The figure for slow readers in docs/reference/proxy.md, with a proxy process and gunicorn's synchronous workers."""

import socket
import sys
from contextlib import ExitStack
from http.client import HTTPConnection

import pytest

from loggos.bench.proxy import running
from tests.proxy.test_capacity import MEMORY_MIB, check_peak_memory
from tests.reserved_ports import free_ports
from tests.skip_ledger import has_small_disk
from tests.waiting import DEADLINE_S

pytestmark = [
    pytest.mark.process,
    pytest.mark.timeout(1_800),
    pytest.mark.skipif(sys.platform != "linux", reason="needs Linux"),
    pytest.mark.skipif(has_small_disk(), reason="needs 10 GiB of disk in $TMPDIR"),
]

READERS = 200
PIECES = 320
PIECE_BYTES = 64 << 10
APPLICATION = f"""
def application(environ, start_response):
    pieces = {PIECES} if environ["PATH_INFO"] == "/report" else 0
    start_response("200 OK", [("Content-Length", str(pieces * {PIECE_BYTES}))])
    return (number.to_bytes(2) * {PIECE_BYTES // 2} for number in range(pieces))
"""


def begin(stack, port, path):
    """Return a response whose head has arrived. Its client's kernel takes little of the rest."""
    connection = HTTPConnection("127.0.0.1", port)
    connection.sock = stack.enter_context(socket.socket())
    connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
    connection.sock.settimeout(DEADLINE_S)
    connection.sock.connect(("127.0.0.1", port))
    connection.request("GET", path)
    response = stack.enter_context(connection.getresponse())
    assert response.status == 200
    return response


def test_200_readers_of_20_mib_occupy_no_worker_within_the_default_memory(tmp_path):
    """The readers read nothing at first, so the only worker can answer the next request only if the proxy has freed it."""
    (tmp_path / "site_app.py").write_text(APPLICATION)
    port, replica_port = free_ports(2)
    gunicorn = [sys.executable, "-m", "gunicorn", f"--chdir={tmp_path}", f"--bind=127.0.0.1:{replica_port}", "--timeout=0"]
    command = [sys.executable, "-m", "loggos", "proxy", f"--port={port}", f"--route=*=127.0.0.1:{replica_port}", "--timeout=1h"]
    with (
        running([*gunicorn, "site_app"], replica_port, HOME=str(tmp_path)) as replica,
        running(command, port) as proxy,
        ExitStack() as stack,
    ):
        stack.callback(lambda: [worker.kill() for worker in replica.process.children()])
        stack.callback(replica.process.suspend)  # or it would replace its worker
        downloads = [begin(stack, port, "/report") for _ in range(READERS)]
        begin(stack, port, "/")
        for number in range(PIECES):
            piece = number.to_bytes(2) * (PIECE_BYTES // 2)
            assert all(download.read(PIECE_BYTES) == piece for download in downloads)
        check_peak_memory(proxy.process, MEMORY_MIB)
