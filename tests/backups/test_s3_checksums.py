"""No request to an S3 store has two checksums, which Cloudflare R2 rejects."""

import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from loggos.backups.stores.store_s3 import S3Connection, gather


class Recorder(BaseHTTPRequestHandler):
    """Accepts every request, and notes its method and the names of its checksums."""

    protocol_version = "HTTP/1.1"  # botocore waits for 100 Continue

    def do_PUT(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        names = [name.lower() for name in (*self.headers, self.headers.get("x-amz-trailer", ""))]
        self.server.seen.append((self.command, [name for name in names if name.startswith(("content-md5", "x-amz-checksum-"))]))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_POST = do_DELETE = do_PUT

    def log_message(self, *_):
        pass


@pytest.fixture
def server():
    with ThreadingHTTPServer(("127.0.0.1", 0), Recorder) as serving:
        serving.seen = []
        threading.Thread(target=serving.serve_forever, args=(0.01,), daemon=True).start()
        yield serving
        serving.shutdown()


# A schedule of release 0.15 or earlier has stored botocore's defaults.
STORED = {"request_checksum_calculation": "when_supported", "response_checksum_validation": "when_supported"}


@pytest.mark.parametrize(
    "prepare", [dict, gather, lambda options: options | {"config_kwargs": STORED}], ids=["command", "schedule", "stored schedule"]
)
def test_an_upload_has_only_its_md5_and_a_delete_no_checksum(server, prepare):
    options = prepare({"key": "key", "secret": "secret", "endpoint_url": f"http://127.0.0.1:{server.server_port}"})
    with closing(S3Connection(options, 60)) as connection:
        for data in (b"", b"piece", bytes(11 << 20)):  # The last would suffice for a multipart upload.
            connection.write("bucket/object", data)
        connection.remove("bucket/object")
    assert server.seen == [("PUT", ["content-md5"])] * 3 + [("DELETE", [])]
