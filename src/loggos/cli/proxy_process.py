"""The process of `loggos proxy`: joins the proxy to the watcher that follows the cluster, and runs it until a signal."""

from __future__ import annotations

import asyncio
import gc
import json
import logging
import os
import ssl
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, TypeVar

import uvloop

from loggos.balance.proxy.routing import Router
from loggos.balance.proxy.server import Proxy, open_proxy
from loggos.balance.proxy.settings import Settings
from loggos.base.addresses import join_address
from loggos.base.errors import ConfigError, LoggosError
from loggos.host.descriptors import raise_descriptor_limit
from loggos.host.signals import stop_signals
from loggos.lib.hangs import heartbeat_descriptor, send_heartbeats
from loggos.protocols.service_watch import ServiceListing, Traffic

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient
    from loggos.client.fleet.service import Watcher

log = logging.getLogger("loggos.proxy")
T = TypeVar("T")

SPARE_DESCRIPTORS: Final = 64  # for the listener, the watcher, the event loop and probes
DESCRIPTORS_PER_CLIENT: Final = 3  # its own, its replica's, and an idle one to another replica


class Listener(NamedTuple):
    """Where and how the proxy listens, and how it announces that."""

    host: str
    port: int
    tls: ssl.SSLContext | None
    as_json: bool


class RouterFollower:
    """Lets a watcher's thread update and query a router, which belongs to the running event loop."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self._loop = asyncio.get_running_loop()
        self.first_listing: asyncio.Future[None] = self._loop.create_future()

    def take_up(self, services: Sequence[ServiceListing]) -> None:
        """Give the router a listing."""
        self._in_loop(partial(self._update, services))

    def busy(self) -> Collection[str]:
        """Return the addresses that have requests or tunnels."""
        return self._in_loop(self._router.busy)

    def traffic(self) -> dict[str, Traffic]:
        """Return each service's counts."""
        return self._in_loop(self._router.traffic)

    def failed(self, error: LoggosError) -> None:
        """Log an outage of the cluster. One before the first listing ends the proxy, which would have nothing to serve."""
        self._in_loop(partial(self._fail, error))

    def _update(self, services: Sequence[ServiceListing]) -> None:
        self._router.update(services)
        if not self.first_listing.done():
            self.first_listing.set_result(None)

    def _fail(self, error: LoggosError) -> None:
        if self.first_listing.done():
            log.warning("keeping the known replicas: %s", error)
        else:
            self.first_listing.set_exception(error)

    def _in_loop(self, function: Callable[[], T]) -> T:
        """Return or raise as `function` does in the event loop. Once that has ended, wait for the process to exit."""
        result: Future[T] = Future()

        def call() -> None:
            try:
                result.set_result(function())
            except Exception as error:
                result.set_exception(error)

        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(call)
        return result.result()


def connections_allowed(wanted: int) -> int:
    """Raise this process's limit on open files, and return how many of `wanted` clients it allows."""
    return max(min(wanted, (raise_descriptor_limit() - SPARE_DESCRIPTORS) // DESCRIPTORS_PER_CLIENT), 1)


def run_proxy(listener: Listener, settings: Settings, source: list[ServiceListing] | FleetClient) -> None:
    """Serve fixed services, or those of a fleet, until a signal. Then finish the requests in flight."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    uvloop.run(_serve(listener, settings, source))


async def _serve(listener: Listener, settings: Settings, source: list[ServiceListing] | FleetClient) -> None:
    send_heartbeats(asyncio.get_running_loop(), heartbeat_descriptor(os.environ))
    watcher = None
    async with open_proxy(settings) as proxy:
        if isinstance(source, list):
            proxy.router.update(source)
        else:
            watcher = await _follow(proxy.router, source)  # before listening, since a task counts as ready once it listens
        is_stopped = asyncio.Event()
        for number in stop_signals():
            asyncio.get_running_loop().add_signal_handler(number, is_stopped.set)
        await _listen(proxy, listener)
        gc.collect()
        gc.freeze()  # later collections, which delay requests, skip the imported modules
        await is_stopped.wait()
        await proxy.stop()
    if watcher is not None:
        watcher.leave()


async def _follow(router: Router, client: FleetClient) -> Watcher:
    from loggos.client.fleet.service import Watcher

    follower = RouterFollower(router)
    watcher = Watcher(client, follower)
    watcher.start()
    await follower.first_listing
    return watcher


async def _listen(proxy: Proxy, listener: Listener) -> None:
    try:
        port = await proxy.listen(listener.host, listener.port, listener.tls)
    except OSError as error:
        reason = str(error.strerror or error).rpartition(": ")[2].lower()
        address = join_address(listener.host, listener.port)
        raise ConfigError(f"cannot listen on {address}: {reason}: choose another --host or --port") from None
    url = f"{'https' if listener.tls else 'http'}://{join_address(listener.host, port)}"
    print(json.dumps({"url": url}) if listener.as_json else f"Listening on {url}", flush=True)
