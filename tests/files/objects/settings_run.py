"""One seed of expiry and public reads, under all faults of files and one wrong clock.

Clients rescue objects at the moment of their expiry, and read without a signature while access is granted and withdrawn.
Each episode has its own keys or bucket, so that a request with an unknown outcome cannot disturb a later one.
"""

import asyncio
import json
from dataclasses import dataclass, field

from loggos.files.namespace.expiry_ops import ExpiryOps
from tests.files.namespace.kit import Joined
from tests.files.objects.rules import ABORT, lifecycle, prefix, rule, tag
from tests.files.objects.run import S3Run, S3User
from tests.files.simulation.kit import SmallFiles, SmallMachine, SmallService

LEAP_MS = 600_000  # within the tolerance of signatures, and twice the life of the objects in young/
DOOMED = {"x-amz-tagging": "expire=yes"}
RULES = lifecycle(
    rule(tag("expire", "yes")), rule(prefix("young/"), "<Expiration><Days>3000</Days></Expiration>"), rule("", ABORT)
)
UNSIGNED = dict.fromkeys(("Authorization", "x-amz-date", "x-amz-content-sha256"))


class ShortDays(SmallFiles):
    class MACHINE(SmallMachine):
        class EXPIRY(ExpiryOps):
            DAY_MS = 100

    class SERVICE(SmallService):
        EXPIRY_SCAN_S = 1


async def leap(run, host, for_s):
    """The clock of one node, the first leader to be hit, is wrong until the next leap."""
    run.wrong_host = run.wrong_host or run.cluster.leader() or host
    error_ms = run.draws.choice((-LEAP_MS, LEAP_MS))
    run.wrong_host.clock_jump(error_ms - run.error_ms)
    run.error_ms = error_ms


class SettingsUser(S3User):
    def unique(self):
        self.count += 1
        return f"{self.name}-{self.count}"

    async def does(self, *request):
        return (await self.s3(*request)).status in (200, 204)

    async def work(self):
        await self.insist("PUT", "/box")
        await self.insist("PUT", "/box?lifecycle", RULES)
        await asyncio.gather(self.repeat(*[self.expire] * 3, self.remove_rules), self.repeat(self.by_policy, self.by_acl))
        self.has_ended = True

    async def repeat(self, *episodes):
        while not self.run.is_ending:
            await self.draws.choice(episodes)()
            await asyncio.sleep(0.3)

    async def until_a_scan(self):
        await asyncio.sleep(1 - self.client.ports.clock.wall_ms() / 1000 % 1 + self.draws.uniform(0, 0.03))

    async def expire(self):
        began_s = self.now()
        await asyncio.gather(*[self.race_with_expiry(f"/box/old/{self.unique()}") for _ in range(3)])
        if self.draws.chance(0.1):
            await self.s3("POST", f"/box/{self.unique()}?uploads")
        if await self.does("PUT", path := f"/box/young/{self.unique()}"):
            self.run.kept[path] = "early"
            self.served_s = began_s

    async def race_with_expiry(self, path):
        if not await self.does("PUT", path, b"", DOOMED):
            return
        await self.until_a_scan()
        if self.draws.chance(0.2):
            self.run.doomed.append(path)
        elif await self.does(*self.draws.choice([("PUT", path, b"again"), ("DELETE", f"{path}?tagging")])):
            self.run.kept[path] = "rescued"

    async def remove_rules(self):
        await self.insist("PUT", bucket := f"/a-{self.unique()}")
        if await self.does("PUT", f"{bucket}?lifecycle", RULES) and await self.does("PUT", f"{bucket}/k", b"", DOOMED):
            await self.until_a_scan()
            await self.insist("DELETE", f"{bucket}?lifecycle")
            if await self.does("GET", f"{bucket}/k"):
                self.run.kept[f"{bucket}/k"] = "rescued"

    async def expect(self, wanted, path):
        """Read without a signature through every node."""
        for reply in await asyncio.gather(*[self.s3("GET", path, b"", UNSIGNED, node + 1) for node in range(self.run.NODES)]):
            self.run.statuses.add(reply.status)
            if 200 <= reply.status < 500 and (reply.status == 200) != (wanted == "public"):
                self.run.violate(wanted, f"an unsigned read of {path}, which is {wanted}, got {reply.status}")

    async def by_policy(self):
        bucket = f"site-{self.unique()}"
        for path in ("", "/open/k", "/open-not"):
            await self.insist("PUT", f"/{bucket}{path}")
        statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/open/*"}
        if await self.does("PUT", f"/{bucket}?policy", json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()):
            await self.expect("public", f"/{bucket}/open/k")
            await self.expect("private", f"/{bucket}{self.draws.choice(('', '/open-not', '/open/../open-not'))}")
            await self.withdraw(f"/{bucket}/open/k", "DELETE", f"/{bucket}?policy")

    async def by_acl(self):
        if await self.does("PUT", path := f"/box/shown/{self.unique()}", b"", {"x-amz-acl": "public-read"}):
            await self.expect("public", path)
            await self.withdraw(
                path, "PUT", *self.draws.choice([(path, b"secret"), (f"{path}?acl", b"", {"x-amz-acl": "private"})])
            )

    async def withdraw(self, path, *request):
        await asyncio.sleep(1)  # A fault may cut a node off while it knows the object as public.
        await self.insist(*request)
        await self.expect("private", path)


@dataclass
class SettingsRun(S3Run):
    """`kept`: the objects that must stay, each with the rule that its loss breaks. `doomed`: those that must expire."""

    SERVICE = ShortDays
    USER = SettingsUser
    FAULTS = {**S3Run.FAULTS, "leap": leap, "leap again": leap}

    chaos_s: float = 12.0
    kept: dict = field(default_factory=dict)
    doomed: list = field(default_factory=list)
    statuses: set = field(default_factory=set)
    wrong_host: object = None
    error_ms: int = 0

    async def _judge(self, ports):
        user = S3User(self, self.client(ports, "judge", 30), len(self.users))
        await self.until(self._is_quiet, "a node is not back")
        await asyncio.sleep(2)
        for path, broken in self.kept.items():
            if (await user.insist("GET", path)).status != 200:
                self.violate(broken, f"{path} has expired")
        if self.wrong_host:  # What was written under a clock that was ahead expires that much later.
            for host in self.cluster.hosts:
                host.clock_jump(LEAP_MS - (self.error_ms if host is self.wrong_host else 0))
        await self.until(self._has_no_parts, "abandoned uploads are left")
        await self.until(self._have_expired, "expired objects are left")
        if not (self.kept and self.doomed and {200, 403} <= self.statuses):
            self.violate("progress", "the clients did not get to expiry or to public reads")
        Joined.check(self.cluster.machine())

    def _have_expired(self):
        machine = self.cluster.machine()
        return machine and not any(machine.tree.resolve(path.split("/")[1:]).node for path in self.doomed)
