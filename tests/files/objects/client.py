"""A simulated S3 client that survives faults, and can hold a request back before its last byte."""

import asyncio

import h11

from tests.files.s3.kit import Reply, S3Play
from tests.files.simulation.kit import PORT, Exchange


def completion(etags):
    parts = [f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>" for number, etag in enumerate(etags, 1)]
    return f"<CompleteMultipartUpload>{''.join(parts)}</CompleteMultipartUpload>".encode()


async def start(client, method, target, body=b"", headers=(), at=0):
    """Send all but the last byte, and return a function that ends the request. Its reply has a status as in `Answer`."""
    exchange = Exchange()
    address = client.cluster.hosts[(at or client.pick()) - 1].address
    try:
        await asyncio.wait_for(client.ports.network.connect(address, PORT, lambda: exchange), 1)
    except OSError:
        exchange = Exchange()
    lines = S3Play.head_of(client, method, target, len(body), headers).strip().split(b"\r\n")[1:]
    exchange.say(h11.Request(method=method, target=target, headers=[line.split(b": ", 1) for line in lines]))
    exchange.send(body[:-1])

    async def finish():
        exchange.send(body[-1:])
        answer = await exchange.end(client.patience_s)
        return Reply(answer.status, exchange.headers, answer.body)

    return finish


async def upload_parts(play, path, *parts):
    """Begin an upload with these parts. Return its target, and the body that completes it."""
    [upload] = (await play.ok("POST", f"{path}?uploads")).all("UploadId")
    target = f"{path}?uploadId={upload}"
    replies = [await play.ok("PUT", f"{target}&partNumber={number}", part) for number, part in enumerate(parts, 1)]
    return target, completion([reply.headers["etag"] for reply in replies])
