"""Starts MinIO and Loggos on loopback, and sends them requests. botocore only signs, so invalid requests go out unchanged."""

import json
import os
import secrets
import select
import shutil
import subprocess
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from urllib.parse import quote, urlencode, urlsplit

from botocore.auth import HmacV1QueryAuth, S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from loggos.client.admin_api import AdminClient
from loggos.security.grants import Grant, Operation, ResourceType
from loggos.security.profile import load_profile
from loggos.testing import start_cluster
from tests.cli.kit import loggos
from tests.interop.minio.messages import Request, parse_reply
from tests.reserved_ports import free_ports
from tests.waiting import DEADLINE_S, wait_for

INSTALLED = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "loggos/tools/minio-server/bin")
MINIO = shutil.which("minio", path=INSTALLED)  # not from the PATH, because the allowed differences are those of one release
DOMAIN = "localhost"  # of host-style requests. It appears only in the Host header, and is never resolved.
REGION = "us-east-1"


class Server:
    """A connection to one server. It replaces the ids that the server invents with aliases, which both servers share."""

    def __init__(self, connection, key, secret):
        self.connection = connection
        self.key = key
        self.secret = secret
        self.ids = {}  # by alias

    def send(self, request, number=0):
        """Return the fields of the reply. An id that the reply introduces gets an alias with this number."""
        host = f"{request.bucket}.{DOMAIN}" if request.is_host_style else self.connection.host
        host += f":{self.connection.port}"
        signed = self.sign(request, host)
        if self.connection.sock and select.select([self.connection.sock], [], [], 0)[0]:
            self.connection.close()  # The server has closed it while it was idle.
        target = signed.url.removeprefix(f"http://{host}")
        self.connection.request(request.method, target, request.body or None, {"Host": host, **signed.headers})
        response = self.connection.getresponse()
        reply = parse_reply(request, response.status, response.getheaders(), response.read())
        # A server may close the connection if it has not read the body. MinIO also does after it has rejected an empty object,
        # or an unsigned read.
        if response.status >= 400 and (request.body or request.operation == "PutObject" or request.signing == "unsigned"):
            self.connection.close()
        for name in reply.keys() & {"Location", "location"}:
            reply[name] = reply[name].rpartition(host)[2]
        return self.with_aliases(reply, number)

    def sign(self, request, host):
        path = [request.key] if request.is_host_style else filter(None, [request.bucket, request.key])
        query = urlencode({name: self.ids.get(value, value) for name, value in request.query.items()}, quote_via=quote)
        url = f"http://{host}/{quote('/'.join(path))}{'?' * bool(query)}{query}"
        signed = AWSRequest(request.method, url, request.headers, auth_path=f"/{request.bucket}/{quote(request.key)}")
        key = "A" * 20 if request.signing == "unknown-key" else self.key
        credentials = Credentials(key, "wrong" if request.signing == "wrong-secret" else self.secret)
        if request.signing == "url":
            S3SigV4QueryAuth(credentials, "s3", REGION).add_auth(signed)
        elif request.signing in ("url-v2", "expired-url"):
            HmacV1QueryAuth(credentials, 3600 if request.signing == "url-v2" else -3600).add_auth(signed)
        elif request.signing != "unsigned":
            signed.data = request.body
            S3SigV4Auth(credentials, "s3", REGION).add_auth(signed)
        return signed

    def with_aliases(self, reply, number):
        for name in ("UploadId", "NextContinuationToken"):
            if reply.get(name) and (name != "UploadId" or reply[name] not in self.ids.values()):
                self.ids[f"{name}-{number}"] = reply[name]
        for name in [name for name in reply if name.endswith(("UploadId", "UploadIdMarker", "ContinuationToken"))]:
            aliases = {value: alias for alias, value in self.ids.items()}
            reply[name] = " | ".join(aliases.get(each, each) for each in reply[name].split(" | "))
        return reply

    def is_ready(self):
        try:
            created = self.send(Request("CreateBucket", "PUT", "ready"))
        except ConnectionError:
            self.connection.close()
            return False
        return created["status"] == "200"


@contextmanager
def minio_server(folder):
    """MinIO with one drive, and without its console, update checks and reports."""
    (port,) = free_ports(1)
    server = Server(HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S), "alice", secrets.token_hex(16))
    variables = {
        "HOME": str(folder), "MINIO_ROOT_USER": server.key, "MINIO_ROOT_PASSWORD": server.secret, "MINIO_DOMAIN": DOMAIN,
        "MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "MINIO_CALLHOME_ENABLE": "off", "MINIO_CI_CD": "on",
    }  # fmt: skip
    command = [MINIO, "server", "--quiet", "--address", f"127.0.0.1:{port}", str(folder / "data")]
    with subprocess.Popen(command, env=variables) as process, closing(server.connection):
        try:
            wait_for(lambda: process.poll() is not None or server.is_ready(), "MinIO serves")
            assert process.poll() is None, "MinIO has exited: see its output"
            yield server
        finally:
            process.kill()


@contextmanager
def loggos_server():
    """A secured node, because only that verifies signatures. The user has every right on files."""
    with start_cluster(1, files=True, secure=True) as cluster:
        profile = load_profile(cluster.profile)
        admin = AdminClient(profile.consoles, profile)
        admin.call("users/add", name="alice")
        rights = (Operation.ALL, Operation.PUBLISH)
        admin.call("grants/change", add=[Grant("user:alice", ResourceType.FILE, "/", right, True) for right in rights])
        key = json.loads(loggos("access-key", "create", "alice", "--json", LOGGOS_PROFILE=cluster.profile).stdout)
        node = urlsplit(cluster.s3[0])
        with closing(HTTPSConnection(node.hostname, node.port, timeout=DEADLINE_S, context=profile.ssl_context())) as connection:
            server = Server(connection, key["access_key_id"], key["secret_access_key"])
            wait_for(server.is_ready, "Loggos serves S3")
            yield server
