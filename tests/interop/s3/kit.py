"""Runs S3 clients, and reads what they stored."""

import hashlib
import http.client
import os
import random
import select
import shutil
import socket
import socketserver
import ssl
import subprocess
import threading
import uuid
from contextlib import closing, contextmanager, suppress
from urllib.parse import urlsplit

import pytest

from loggos.security.profile import load_profile
from tests.cli.kit import DEADLINE_S
from tests.files.s3.kit import boto_client

TREE = {"a.txt": b"text", "a/12:30 ü+.bin": random.Random(1).randbytes(9 << 20), "a/empty": b""}
ODD_NAMES = {name: name.encode() * 50 for name in ("a b", "a+b", "a%20b", "100%", "a?b=c&d#e", "12:30 ü日本😀")} | {"empty": b""}


def digests(contents):
    """Return a form of `contents` that is short enough to print when a comparison fails."""
    return {name: (len(content), hashlib.sha256(content).hexdigest()) for name, content in contents.items()}


class Shell:
    """Runs S3 clients with only the endpoint, the key and the CA configured. EC2 metadata lookups and telemetry are off."""

    def __init__(self, endpoint, key, folder):
        self.endpoint, self.folder = endpoint, folder
        self.key, self.secret = key["access_key_id"], key["secret_access_key"]
        self.bucket = f"b{uuid.uuid4().hex[:8]}"
        self.ca_file = str(folder / "ca.pem")
        self.variables = {
            "PATH": os.environ["PATH"], "HOME": str(folder), "BUCKET": self.bucket, "AWS_ENDPOINT_URL": endpoint,
            "AWS_ACCESS_KEY_ID": self.key, "AWS_SECRET_ACCESS_KEY": self.secret, "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_CA_BUNDLE": self.ca_file, "SSL_CERT_FILE": self.ca_file, "AWS_EC2_METADATA_DISABLED": "true",
            "MLFLOW_S3_ENDPOINT_URL": endpoint, "MLFLOW_DISABLE_TELEMETRY": "true", "DO_NOT_TRACK": "true",
            "MC_UPDATE": "off", "LC_ALL": "C.UTF-8",
        }  # fmt: skip

    def run(self, *words, stdin=b""):
        if not shutil.which(words[0]):
            pytest.skip(f"the S3 client {words[0]} is not installed: see tests/README.md")
        done = subprocess.run(words, input=stdin, capture_output=True, env=self.variables, cwd=self.folder, timeout=DEADLINE_S)
        assert done.returncode == 0, (done.stdout + done.stderr)[-3000:].decode(errors="replace")
        return done.stdout

    def write_tree(self, name, tree=TREE):
        """Replace the folder `name` with the files in `tree`."""
        shutil.rmtree(self.folder / name, ignore_errors=True)
        for path, content in tree.items():
            file = self.folder / name / path
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content)

    def files(self, name):
        """Return the digests of the files in a folder."""
        top = self.folder / name
        return digests({str(each.relative_to(top)): each.read_bytes() for each in top.rglob("*") if each.is_file()})

    def has_tree(self, name):
        return self.files(name) == digests(TREE)

    def boto3(self):
        return closing(boto_client(self.endpoint, self.key, self.secret, verify=self.ca_file))

    def objects(self):
        """Return the digests of the bucket's objects, as boto3 reads them."""
        with self.boto3() as s3:
            pages = s3.get_paginator("list_objects_v2").paginate(Bucket=self.bucket)
            keys = [each["Key"] for page in pages for each in page.get("Contents", ())]
            return digests({key: s3.get_object(Bucket=self.bucket, Key=key)["Body"].read() for key in keys})

    def request(self, method, url, body=None, headers=(), status=200):
        """Send a request without credentials to loopback, whatever host the URL names. Return the response's headers and body."""
        parts = urlsplit(url)
        if parts.scheme == "https":
            context = ssl.create_default_context(cafile=self.ca_file)
            connection = http.client.HTTPSConnection("127.0.0.1", parts.port, timeout=DEADLINE_S, context=context)
        else:
            connection = http.client.HTTPConnection("127.0.0.1", parts.port, timeout=DEADLINE_S)
        with closing(connection):
            connection.request(method, url.partition(parts.netloc)[2], body, {"Host": parts.netloc, **dict(headers)})
            response = connection.getresponse()
            content = response.read()
        assert response.status == status, (method, url, content[:1000])
        return response.headers, content


@contextmanager
def plain_relay(cluster):
    """Yield a plain HTTP endpoint that relays to a secured node over TLS.

    Clients sign their bodies differently over plain HTTP, and the relay lets the node verify those signatures.
    """
    context = load_profile(cluster.profile).ssl_context()
    node = urlsplit(cluster.s3[0])

    class Relay(socketserver.BaseRequestHandler):
        def handle(self):
            connection = socket.create_connection((node.hostname, node.port))
            with context.wrap_socket(connection, server_hostname=node.hostname) as server, suppress(OSError):
                other = {self.request: server, server: self.request}
                while ready := select.select(list(other), [], [], DEADLINE_S)[0]:
                    ready[0].setblocking(False)  # a TLS record may hold no data
                    try:
                        data = ready[0].recv(1 << 16)
                    except ssl.SSLWantReadError:
                        continue
                    finally:
                        ready[0].setblocking(True)
                    if not data:
                        return
                    other[ready[0]].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay) as relay:
        threading.Thread(target=relay.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{relay.server_address[1]}"
        finally:
            relay.shutdown()
