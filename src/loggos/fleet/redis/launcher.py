"""The main process of a Redis's task. It runs Redis and Sentinel as its children, and answers checks and the other launchers."""

from __future__ import annotations

import asyncio
import hmac
import logging
import os
import signal
import ssl
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from time import monotonic
from typing import Final

import msgspec

from loggos.base.errors import LoggosError
from loggos.fleet.redis import names
from loggos.fleet.redis.connection import FAILURES, REPORT, SWITCHOVER, RedisError
from loggos.fleet.redis.evidence import Publish, keep_publishing, keep_testing, znode_writer
from loggos.fleet.redis.instance import Instance, own_port, secret_path
from loggos.fleet.redis.queues import QueueWatch, keep_measuring
from loggos.fleet.redis.replica import STEP_S, Replica
from loggos.fleet.redis.starvation import keep_clock, keep_reporting, keep_sentinel_patient
from loggos.host.process_role import show_role

logger = logging.getLogger("loggos.redis")

HUNG_S: Final = 60.0  # without an answer from Redis, on its clock
IDLE_S: Final = 10.0
SYNC_S: Final = 1.0  # as often as Redis syncs its AOF


async def _unless_idle(reading: Awaitable[bytes]) -> bytes:
    # Python 3.11's wait_for drops a cancellation that coincides with the result, and the launcher would then never exit.
    async with asyncio.timeout(IDLE_S):
        return await reading


class Launcher:
    """Runs one instance."""

    def __init__(self) -> None:
        self._replica = Replica()
        self._is_stopping = False
        self._quiet_until_s = monotonic() + IDLE_S
        self._switchover: asyncio.Future[str] | None = None

    async def run(self, publish: Publish) -> None:
        """Return after SIGTERM. Raises RedisError if Redis ends."""
        replica = self._replica
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, setattr, self, "_is_stopping", True)
        tls = None
        if replica.instance.is_secured:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(secret_path(names.CERTIFICATE_FILE))
        await asyncio.start_server(self._serve, os.environ["LOGGOS_HOST"], own_port(names.API_PORT), ssl=tls)
        others = {0, 1, 2} - {replica.instance.own.replica}
        watch = QueueWatch()
        reporting = (keep_testing(replica), keep_measuring(replica, watch), keep_publishing(replica, watch, publish))
        loops = (*map(replica.listen, others), *reporting, self._keep_syncing())
        starvation = (keep_clock(replica), keep_reporting(replica), keep_sentinel_patient(replica))
        tasks = list(map(asyncio.create_task, (*starvation, *loops)))
        try:
            while not self._is_stopping:
                for ended in filter(asyncio.Task.done, tasks):
                    ended.result()
                await self._step()
            if replica.report.leads and replica.instance.others and (failure := await self._hand_over()):
                logger.warning("the primary stops without a successor: %s", failure)
        finally:
            await replica.stop_server()
            replica.sentinel.kill()
            replica.volume.sync()

    async def _step(self) -> None:
        replica = self._replica
        await replica.check_server()
        if replica.instance.is_secured != (replica.tls is not None):
            raise RedisError("the cluster's security has changed, so this instance restarts")
        if self._switchover is not None:
            self._switchover.set_result(await self._hand_over())
            self._switchover = None
        try:
            await replica.step()
            self._quiet_until_s = monotonic() + IDLE_S
        except FAILURES as error:  # usually, Redis is starting or busy
            if monotonic() >= self._quiet_until_s:
                logger.warning("Redis cannot be checked or configured: %s", error)
                self._quiet_until_s = monotonic() + HUNG_S
        await asyncio.sleep(STEP_S)

    async def _hand_over(self) -> str:
        try:
            await self._replica.hand_over()
        except FAILURES as error:
            return str(error)
        return ""

    async def _keep_syncing(self) -> None:
        while True:
            await asyncio.sleep(SYNC_S)
            await asyncio.to_thread(self._replica.volume.sync)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(*FAILURES, EOFError, asyncio.LimitOverrunError, asyncio.CancelledError):
            while words := (await _unless_idle(reader.readline())).decode().split():
                if words[0] == "GET":
                    await _unless_idle(reader.readuntil(b"\r\n\r\n"))
                    status = "200 OK" if self._passes("".join(words[1:2])) else "503 Service Unavailable"
                    writer.write(f"HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode())
                    break
                writer.write(await self._answer(words) + b"\n")
                await writer.drain()
        writer.close()

    def _passes(self, check: str) -> bool:
        replica = self._replica
        passes = {
            "/primary": replica.is_serving,
            "/ready": replica.is_serving or replica.report.is_standby,
            "/live": replica.clock.monotonic() - replica.answered_s < HUNG_S,
        }
        return passes.get(check, False)

    async def _answer(self, words: list[str]) -> bytes:
        if words == [REPORT]:
            return msgspec.json.encode(self._replica.report)
        if not hmac.compare_digest(" ".join(words).encode(), f"{SWITCHOVER} {self._replica.instance.admin_password}".encode()):
            raise RedisError("the request is unknown")
        self._switchover = self._switchover or asyncio.get_running_loop().create_future()
        return (await asyncio.shield(self._switchover)).encode()


def main(make_publisher: Callable[[Instance], Publish] = znode_writer) -> str | None:
    """Run the instance, and return why it has failed."""
    os.umask(0o077)
    logging.basicConfig(format="%(asctime)s %(levelname)s: %(message)s")
    logger.setLevel(logging.INFO)
    try:
        asyncio.run(Launcher().run(make_publisher(Instance.load())))
    except (LoggosError, OSError) as failure:
        return str(failure)
    return None


if __name__ == "__main__":
    show_role("database")
    sys.exit(main())
