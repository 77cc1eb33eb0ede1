"""A site for tests with real clients, run as a script. It compresses nothing, and reports $RELEASE as its version."""

import asyncio
import hashlib
import os
import random

from aiohttp import web

RELEASE = os.environ.get("RELEASE", "")
ASSETS = 100
BINARY = random.Random(0).randbytes(200_000)
TERMS = 115_000  # of 20 bytes each
SCRIPT = ("var total = 0;" + "".join(f"total += {number:9};\n" for number in range(TERMS))).encode()
HEAD = '<!doctype html><link rel="icon" href="data:,">'
DIGEST = hashlib.sha256(RELEASE.encode()).hexdigest()[:12]
FILES = {
    "/binary": ("application/octet-stream", BINARY),
    "/script.js": ("text/javascript", SCRIPT),
    "/release": ("text/plain", RELEASE.encode()),
    "/tab": ("text/html", f"{HEAD}<script>new EventSource('/events').onmessage = e => window.release = e.data</script>".encode()),
}
PARTS = [f"/assets/part{number}.{DIGEST}.js" for number in range(ASSETS)]
FILES |= {path: ("text/javascript", f"parts.push('{RELEASE}')".encode()) for path in PARTS}
TAGS = "".join(f'<script async src="{path}"></script>' for path in PARTS)
FILES["/"] = ("text/html", f"{HEAD}<script>var parts = []</script>{TAGS}".encode())


class Site:
    """Event streams and held requests run until `/finish` is requested, or the replica is stopped."""

    def __init__(self):
        self.is_finished = asyncio.Event()
        self.held_count = 0

    async def file(self, request):
        kind, body = FILES[request.path]
        return web.Response(body=body, content_type=kind, headers={"Cache-Control": "max-age=0"})

    async def digest(self, request):
        digest = hashlib.sha256()
        async for piece in request.content.iter_any():
            digest.update(piece)
        return web.Response(text=digest.hexdigest())

    async def events(self, request):
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        await response.prepare(request)
        await response.write(f"retry: 100\ndata: {RELEASE}\n\n".encode())
        await self.is_finished.wait()
        return response

    async def echo(self, request):
        websocket = web.WebSocketResponse(compress=False)
        await websocket.prepare(request)
        while (message := await websocket.receive()).type is web.WSMsgType.BINARY:
            await websocket.send_bytes(message.data)
            del message  # thousands of idle handlers would each keep one
        return websocket

    async def held(self, request):
        self.held_count += 1
        await self.is_finished.wait()
        return web.Response(body=BINARY)

    async def count(self, request):
        return web.Response(text=str(self.held_count))

    async def finish(self, _):
        self.is_finished.set()
        return web.Response(text="finished")


def main():
    site = Site()
    application = web.Application(handler_args={"max_field_size": 1 << 20, "max_headers": 1_000})  # above the proxy's limits
    application.add_routes(web.get(path, site.file) for path in FILES)
    for handler in (site.digest, site.events, site.echo, site.held, site.count, site.finish):
        application.router.add_route("*", f"/{handler.__name__}", handler)
    application.on_shutdown.append(site.finish)
    web.run_app(application, host="127.0.0.1", port=int(os.environ["PORT"]), backlog=1024, print=None)


if __name__ == "__main__":
    main()
