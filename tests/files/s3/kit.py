"""Clients of S3: boto3 for real clusters, and plain requests in the simulator."""

import asyncio
import os
import re
import time
from typing import NamedTuple

import h11

from tests.files.simulation.kit import PORT
from tests.files.simulation.play import Play, story

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"


def boto_client(endpoint, key, secret="secret", verify=None, token=None, **config):
    """Return a boto3 client that does not retry. On an unsecured cluster, `key` is a user's name."""
    import boto3
    from botocore.config import Config

    credentials = {"aws_access_key_id": key, "aws_secret_access_key": secret, "aws_session_token": token}
    config = Config(**{"retries": {"total_max_attempts": 1}, "proxies": {}, **config})
    return boto3.client("s3", "us-east-1", endpoint_url=endpoint, verify=verify, config=config, **credentials)


def signed_headers(method, url, headers, key, secret):
    """Return the headers of a request that is signed with Signature Version 4 and has an unsigned payload."""
    from botocore.auth import SigV4Auth
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials

    request = AWSRequest(method, url, {"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD", **headers})
    SigV4Auth(Credentials(key, secret), "s3", "us-east-1").add_auth(request)
    return dict(request.headers)


def example_request(route, bucket):
    """Return the method, target and headers of a request that matches one row of the routing table."""
    method, target, *is_copy = route.split()
    return method, target.replace("bucket", bucket), {"x-amz-copy-source": f"{bucket}/large"} if is_copy else {}


class Reply(NamedTuple):
    status: int
    headers: dict
    body: bytes

    def all(self, name):
        """Return the text of every XML element with this name in the body."""
        return re.findall(f"<{name}>(.*?)</{name}>", self.body.decode(errors="replace"))

    @property
    def error(self):
        return self.status, "".join(self.all("Code"))


class S3Play(Play):
    """An S3 client in the simulator. Its requests name a user and have a dummy signature, which an unsecured cluster accepts."""

    def head_of(self, method, target, size=0, headers=(), user="root"):
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(self.ports.clock.wall_ms() // 1000))
        credential = f"Credential={user}/{now[:8]}/us-east-1/s3/aws4_request"
        names = {name.lower() for name, value in dict(headers).items() if value is not None}
        signed = ";".join(sorted({"host", "x-amz-date", "x-amz-content-sha256", *names}))
        lines = {
            "Host": "n1",
            "Content-Length": size,
            "Authorization": f"AWS4-HMAC-SHA256 {credential}, SignedHeaders={signed}, Signature={'0' * 64}",
            "x-amz-date": now,
            "x-amz-content-sha256": "UNSIGNED-PAYLOAD",
            **dict(headers),
        }
        text = "".join(f"{name}: {value}\r\n" for name, value in lines.items() if value is not None)
        return f"{method} {target} HTTP/1.1\r\n{text}\r\n".encode()

    async def exchange(self, *parts, at=1):
        """Send `parts` to node `at` on one connection, and return all bytes received until the server closes it."""
        reader = asyncio.StreamReader()
        address = self.host(at).address
        transport, _ = await self.ports.network.connect(address, PORT, lambda: asyncio.StreamReaderProtocol(reader))
        for part in parts:
            transport.write(part)
            await asyncio.sleep(0.002)
        transport.write_eof()
        received = await reader.read()
        transport.close()
        return received

    async def s3(self, method, target, body=b"", headers=(), user="root", at=1):
        """Send one S3 request and return the response, whose framing h11 checks. A header whose value is None is omitted."""
        client = h11.Connection(h11.CLIENT)
        client.send(h11.Request(method=method, target="/", headers=[("Host", "n1")]))
        client.receive_data(await self.exchange(self.head_of(method, target, len(body), headers, user) + body, at=at))
        client.receive_data(b"")
        response = client.next_event()
        content = b""
        while isinstance(event := client.next_event(), h11.Data):
            content += event.data
        assert not client.trailing_data[0]
        return Reply(response.status_code, {name.decode(): value.decode() for name, value in response.headers}, bytes(content))

    async def ok(self, *request, **options):
        reply = await self.s3(*request, **options)
        assert reply.status < 300, reply.body
        return reply


def s3_story(nodes=1, **options):
    """Return a decorator like `story`, which passes the test an `S3Play` and first creates the bucket `box`."""

    def decorate(test):
        async def with_bucket(play):
            await asyncio.sleep(3)  # Wait for the feature level to take effect.
            await play.ok("PUT", "/box")
            await test(play)

        return story(nodes=nodes, kind=S3Play, **options)(with_bucket)

    return decorate
