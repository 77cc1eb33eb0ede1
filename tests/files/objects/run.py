"""One seed of S3: clients race with conditional puts and multipart uploads through all nodes, under all faults of files."""

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field

from tests.coordination.kit import create, delete
from tests.files.namespace.kit import Joined
from tests.files.objects.checker import UNKNOWN, Read, Write, violations
from tests.files.objects.client import completion, start
from tests.files.simulation.run import Run
from tests.files.simulation.users import User

KEY_S = 4  # Then all clients race to create the next key.


class S3User(User):
    """`own`: for each key that only this user writes, what it may hold."""

    def __init__(self, run, client, number):
        super().__init__(run, client, number)
        self.name = f"u{number}"
        self.own = {}
        self.now = run.env.loop.time

    async def s3(self, *request):
        return await (await start(self.client, *request))()

    async def insist(self, *request):
        while not 200 <= (reply := await self.s3(*request)).status < 500:  # noqa: ASYNC110
            await asyncio.sleep(0.2)
        return reply

    def value(self):
        self.count += 1
        return f"<{self.name} {self.count:05}>".encode() * self.draws.choice((30, 30, 500))

    async def work(self):
        await self.insist("PUT", "/box")
        while not self.run.is_ending:
            await self.draws.choice([self.race] * 6 + [self.put_copy_delete] * 3 + [self.lose_lock])()
            await asyncio.sleep(0.3 - self.now() % 0.3)  # Clients that start together race more often.
        self.has_ended = True

    async def read(self, path, request):
        began_s = self.now()
        reply = await request("GET", path)
        if reply.status in (200, 404):
            self.run.histories[path].append(Read(began_s, self.now(), reply.body if reply.status == 200 else None))
        return reply

    async def race(self):
        path = f"/box/raced/{self.now() // KEY_S:.0f}"
        if (old := await self.read(path, self.s3)).status not in (200, 404):
            return
        parent, condition = (old.body, {"If-Match": old.headers["etag"]}) if old.status == 200 else (None, {"If-None-Match": "*"})
        began_s = self.now()
        value = self.value()
        if self.draws.chance(0.4):
            status = (await self.s3("PUT", path, value, condition)).status
        else:
            status = await self.multipart(path, value, condition)
        self.run.histories[path].append(Write(began_s, self.now(), value, parent, status))
        if status == 200:
            self.served_s = began_s
            await self.read(path, self.s3)  # at once, while another node may still lack the write

    async def multipart(self, path, value, condition):
        """Return the status of the completion, which races with another request on the same upload."""
        if (begun := await self.s3("POST", f"{path}?uploads")).status != 200:
            return -1
        target = f"{path}?uploadId={begun.all('UploadId')[0]}"
        first = f"{target}&partNumber=1"
        parts = await asyncio.gather(self.s3("PUT", first, value[:150]), self.s3("PUT", f"{target}&partNumber=2", value[150:]))
        if any(400 <= part.status < 500 for part in parts):
            self.run.violate("upload", f"{target} was begun, and then rejected a part: {parts}")
        if any(part.status != 200 for part in parts):
            return -1
        complete = "POST", target, completion([part.headers["etag"] for part in parts]), condition
        rival = self.draws.choice([complete, ("DELETE", target), ("PUT", first, b"?" * 150), ("PUT", first, b"")])
        reply, other = await asyncio.gather(self.s3(*complete), self.s3(*rival))
        if (reply.status, other.status) == (200, 204):
            self.run.violate("upload", f"{target} was both completed and aborted")
        if rival is complete and reply.status == 400:
            self.run.violate("upload", f"{target} has lost a part")
        statuses = [reply.status, other.status] if rival is complete else [reply.status]
        return next((status for status in (200, *UNKNOWN) if status in statuses), reply.status)

    async def change(self, value, method, path, *rest):
        status = (await self.s3(method, path, *rest)).status
        allowed = self.own.setdefault(path, [None])
        if status in (200, 204):
            allowed[:] = [value]
        elif status in UNKNOWN:
            allowed.append(value)
        return status in (200, 204)

    async def put_copy_delete(self):
        """The users share directories, which one prunes while another fills them."""
        value = self.value()
        source, copy = (f"/box/{top}/{self.now() // KEY_S:.0f}/{self.name}-{self.count}" for top in ("new", "kept"))
        if await self.change(value, "PUT", source, value):
            await self.change(value, "PUT", copy, b"", {"x-amz-copy-source": source})
            if self.draws.chance(0.8):
                await self.change(None, "DELETE", source)

    async def lose_lock(self):
        value = self.value()
        lock = f"/{self.name}-{self.count}"
        if (token := await self.coordinate(create(lock.encode()))) is None:
            return
        fence = {"x-amz-loggos-lock": lock, "x-amz-loggos-lock-token": token}
        finish = await start(self.client, "PUT", f"/box/fenced{lock}", value, fence)
        await asyncio.sleep(0.1)
        is_lost = await self.coordinate(delete(lock.encode())) is not None
        if (await finish()).status == 200 and is_lost:
            self.run.violate("fenced", f"a put succeeded after the loss of {lock}")


@dataclass
class S3Run(Run):
    USER = S3User

    histories: dict = field(default_factory=lambda: defaultdict(list))

    async def _judge(self, ports):
        user = S3User(self, self.client(ports, "judge", 30), len(self.users))
        await self.until(self._is_quiet, "a node is not back")
        uploads = await user.insist("GET", "/box?uploads")
        for key, upload in zip(uploads.all("Key"), uploads.all("UploadId"), strict=True):
            await user.insist("DELETE", f"/box/{key}?uploadId={upload}")
        await user.client.insist("PUT", "/", "SCRUB")
        await self.until(self.disks.are_in_order, "replicas are not repaired, or garbage is not deleted")
        for path, history in self.histories.items():
            await user.read(path, user.insist)
            for rule, what in violations(history):
                self.violate(rule, f"{path}: {what}")
        listed = [f"/box/{key}" for key in (await user.insist("GET", "/box")).all("Key")]
        for path, allowed in [item for each in self.users for item in each.own.items()]:
            reply = await user.insist("GET", path)
            if (reply.body if reply.status == 200 else None) not in allowed or (path in listed) != (reply.status == 200):
                self.violate("durable", f"{path} does not hold what was acknowledged")
        await self.until(self._has_no_parts, "parts are left")
        Joined.check(self.cluster.machine())

    def _has_no_parts(self):
        machine = self.cluster.machine()
        return machine and not len(machine.tree.deleted) and not list(machine.multipart.uploads_in("box"))
