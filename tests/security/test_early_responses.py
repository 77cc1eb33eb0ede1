"""A client that is still sending when its request is refused gets the response, and no TCP reset (RFC 9112, section 9.6)."""

import socket
import struct
from contextlib import closing

import pytest

from loggos.base.addresses import split_address
from loggos.client.transport import open_connection
from tests.cli.kit import DEADLINE_S

pytestmark = pytest.mark.process

BODY_BYTES = 16 << 20  # more than the sockets' buffers take before the server reads


@pytest.mark.parametrize(
    ("port", "uses_tls", "header", "cause"),
    [
        ("admin", False, "valid", b"requires TLS"),
        ("files", False, "valid", b"requires TLS"),
        ("admin", True, "valid", b"body exceeds"),
        ("admin", True, "not valid", b"illegal header"),
        ("files", True, "not valid", b"A header is folded"),
        ("files", True, "Expect", b"<Error>"),
    ],
)
def test_a_client_that_reads_only_after_its_upload_learns_the_cause(secured, port, uses_tls, header, cause):
    address = secured.admin.consoles[0] if port == "admin" else secured.nodes[0]["webhdfs"].removeprefix("https://")
    with closing(open_connection(address, secured.admin.ssl_context() if uses_tls else None, DEADLINE_S)) as connection:
        connection.request("POST", "/", bytes(BODY_BYTES), {header: "100-continue"})
        assert cause in connection.getresponse().read()


def test_a_refused_client_may_read_to_the_end_or_reset_its_connection(secured):
    logged = secured.log().count("Traceback")
    for reads in (*[False] * 20, True):
        with socket.create_connection(split_address(secured.admin.consoles[0]), DEADLINE_S) as connection:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            if reads:
                with connection.makefile("rb") as response:
                    assert response.read().endswith(b"use https://\n")
    assert secured.log().count("Traceback") == logged


def test_a_refusal_over_tls_ends_with_close_notify(secured):
    with closing(open_connection(secured.admin.consoles[0], secured.admin.ssl_context(), DEADLINE_S)) as connection:
        connection.sock.suppress_ragged_eofs = False
        connection.sock.sendall(b"GET / HTTP/1.1\r\nnot valid: 1\r\n\r\n")
        with connection.sock.makefile("rb") as response:
            assert b"illegal header" in response.read()
