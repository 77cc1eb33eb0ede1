"""What simulated users do, and what they may set.

Each has a folder to itself, so it knows what every file there holds. After a change whose outcome it was not notified it allows
both states and leaves that file alone. All of them append to one shared file, too.
"""

import asyncio
import re
import struct

from loggos.coordination.zookeeper.codec import encode_request
from loggos.sim.scenarios.cluster import ZOOKEEPER_PORT
from tests.coordination.kit import create, delete

SHARED = "/shared"
_RECORD = re.compile(rb"<[^<>]*>")


class User:
    """`known`: by path, what may be there; None for nothing. `appended`: to the shared file, with the answers."""

    def __init__(self, run, client, number):
        self.run, self.client, self.home, self.draws = run, client, f"/u{number}", run.env.rng(f"user {number}")
        self.known, self.appended, self.snapshots = {}, {}, []
        self.count, self.served_s, self.has_ended = 0, 0.0, False

    async def work(self):
        await self.client.insist("PUT", f"{self.home}/d", "MKDIRS")
        await self.client.insist("PUT", self.home, "ALLOWSNAPSHOT")
        await self.client.request("PUT", SHARED, "CREATE")
        steps = [self.create] * 3 + [self.append, self.share, self.read] * 2 + [self.truncate, self.rename, self.delete]
        steps += [self.break_off, self.snapshot, self.replicate, self.intrude, self.lose_lock]
        while not self.run.is_ending:
            await self.draws.choice(steps if self.certain() else [self.create])()
            await asyncio.sleep(self.draws.expovariate(6))
        self.has_ended = True

    def certain(self):
        return [path for path, may in self.known.items() if len(may) == 1 and may[0] is not None and ".snapshot" not in path]

    def fresh(self):
        self.count += 1
        path = f"{self.home}{self.draws.choice(('', '/d'))}/f{self.count}"
        self.known[path] = [None]
        return path, None

    def existing(self):
        path = self.draws.choice(self.certain())
        return path, self.known[path][0]

    def data(self, least=0):
        size = self.draws.randint(least, least + self.draws.choice((100, 2_500, 40_000)))
        return (self.draws.randbytes(6) + b"|").join([b"%d" % at for at in range(size // 8 + 2)])[:size]

    def note(self, answer, changes):
        for path, content in changes.items():
            if answer.is_done:
                self.known[path] = [content]
            elif answer.is_unknown:
                self.known[path] = [*self.known[path], content]

    async def upload(self, method, path, op, data, **parameters):
        """At once, or so slowly that faults come between its packets."""
        if self.draws.chance(0.6):
            return await self.client.request(method, path, op, data, **parameters)
        exchange = await self.client.begin(method, path, op, **parameters)
        for at in range(0, len(data), 5_000):
            exchange.send(data[at : at + 5_000])
            await asyncio.sleep(self.draws.uniform(0, 0.3))
        return await exchange.end(self.client.patience_s)

    async def check(self, path, must_answer=False):
        """An upload that has failed may stand as an empty file until its lease is over."""
        answer, may = await self.client.request("GET", path, "OPEN"), self.known[path]
        found = answer.body if answer.is_done else None
        if not answer.is_done and answer.status != 404:
            if must_answer:
                self.run.violate("lost", f"{path} cannot be read: {answer}")
        elif found not in may and not (found == b"" and None in may and not must_answer):
            sizes = [None if each is None else len(each) for each in (found, *may)]
            self.run.violate("snapshot" if ".snapshot" in path else "content", f"{path} has {sizes[0]} bytes, not {sizes[1:]}")

    # --- steps ---

    async def create(self):
        (path, _), data = self.existing() if len(self.certain()) > 5 else self.fresh(), self.data()
        began_s = self.run.env.loop.time()
        answer = await self.upload("PUT", path, "CREATE", data, overwrite="true", replication=self.draws.choice((2, 3)))
        self.note(answer, {path: data})
        self.served_s = began_s if answer.is_done else self.served_s
        await self.check(path)

    async def append(self):
        (path, old), data = self.existing(), self.data()
        self.note(await self.upload("POST", path, "APPEND", data), {path: old + data})

    async def share(self):
        record = b"<%b %d %b>" % (self.home.encode(), len(self.appended), b"." * self.draws.choice((0, 10, 10, 6_000)))
        self.appended[record] = await self.upload("POST", SHARED, "APPEND", record)

    async def read(self):
        await self.check(self.draws.choice(list(self.known)))
        path, content = self.existing()
        start, size = self.draws.randint(0, len(content)), self.draws.randint(0, len(content))
        answer = await self.client.request("GET", path, "OPEN", offset=start, length=size)
        if answer.is_done and answer.body != content[start : start + size]:
            self.run.violate("content", f"{size} bytes of {path} at {start} are others")

    async def truncate(self):
        path, old = self.existing()
        length = self.draws.randint(0, len(old))
        self.note(await self.client.request("POST", path, "TRUNCATE", newlength=length), {path: old[:length]})

    async def rename(self):
        (path, content), (target, _) = self.existing(), self.fresh()
        answer = await self.client.request("PUT", path, "RENAME", destination=target, renameoptions="NONE")
        self.note(answer, {path: None, target: content})

    async def delete(self):
        path, _ = self.existing()
        self.note(await self.client.request("DELETE", path, "DELETE"), {path: None})

    async def replicate(self):
        await self.client.request("PUT", self.existing()[0], "SETREPLICATION", replication=self.draws.choice((2, 3)))
        await self.client.request("PUT", "/", self.draws.choice(("BALANCE", "SCRUB")), threshold=0)

    async def break_off(self):
        path, _ = self.draws.choice((self.existing, self.fresh))()
        exchange = await self.client.begin("PUT", path, "CREATE", overwrite="true")
        exchange.send(self.data())
        await asyncio.sleep(self.draws.uniform(0, 0.5))
        exchange.abort()

    async def snapshot(self):
        self.count += 1
        answer = await self.client.request("PUT", self.home, "CREATESNAPSHOT", snapshotname=f"s{self.count}")
        if answer.is_done:
            self.snapshots.append(f"s{self.count}")
            self.known |= {answer.json + path.removeprefix(self.home): self.known[path] for path in self.certain()}
        if len(self.snapshots) > 2:
            name = self.snapshots.pop(0)
            self.known = {path: may for path, may in self.known.items() if f"/{name}/" not in path}
            await self.client.request("DELETE", self.home, "DELETESNAPSHOT", snapshotname=name)

    async def intrude(self):
        """A second writer, once the first is seen to have the lease."""
        (path, _), data = self.fresh(), self.data(3_000)
        first = await self.client.begin("PUT", path, "CREATE")
        first.send(data)
        await asyncio.sleep(0.2)
        second = await self.client.request("POST", path, "APPEND", b"intruder")
        self.note(await first.end(self.client.patience_s), {path: data})
        if second.is_done:
            self.run.violate("writer", f"{path} had two at once")
        elif second.is_unknown:
            self.known[path] = [*self.known[path], data + b"intruder"]

    async def lose_lock(self):
        self.count += 1
        (path, old), lock, data = self.existing(), f"{self.home}-lock-{self.count}", self.data(1)
        if (token := await self.coordinate(create(lock.encode()))) is None:
            return
        exchange = await self.client.begin("POST", path, "APPEND", lock=lock, locktoken=token)
        exchange.send(data)
        await asyncio.sleep(self.draws.choice((0.1, 0.4)))
        is_lost = self.draws.chance(0.8) and await self.coordinate(delete(lock.encode())) is not None
        answer = await exchange.end(self.client.patience_s)
        if not is_lost:
            self.note(answer, {path: old + data})
        elif answer.is_done:
            self.run.violate("writer", f"{path} took bytes after their lock was lost")

    async def coordinate(self, request):
        """One write in a session of its own. Gives its zxid; None unless it is known to be done."""
        reader, transport = asyncio.StreamReader(), None
        address = self.run.cluster.hosts[self.client.pick() - 1].address
        try:
            async with asyncio.timeout(1):
                protocol = asyncio.StreamReaderProtocol(reader)
                transport, _ = await self.client.ports.network.connect(address, ZOOKEEPER_PORT, lambda: protocol)
                for frame in (struct.pack(">iiqiqi16x", 44, 0, 0, 2_000, 0, 16), encode_request(1, *request)):
                    transport.write(frame)
                    reply = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
        except (OSError, EOFError):
            return None
        finally:
            if transport is not None:
                transport.abort()
        _, zxid, error = struct.unpack_from(">iqi", reply)
        return None if error else zxid


def judge_shared(content, users):
    """Whole records only; those that were acknowledged once and in their order, those that were refused never."""
    records = _RECORD.findall(content)
    if b"".join(records) != content or len(set(records)) < len(records):
        yield "a record is torn, or there twice"
    for user in users:
        reported = [record for record in records if record in user.appended and not user.appended[record].is_unknown]
        if reported != [record for record, answer in user.appended.items() if answer.is_done]:
            yield f"the records of {user.home} are not those that were acknowledged"
