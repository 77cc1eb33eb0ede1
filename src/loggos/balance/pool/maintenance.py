"""What a pool does on its own: asks its source for members, checks their health, sends the probes that its policy wants.

It runs in the background (background.py) and only if there is any of it. What it finds it tells the core. Whatever the source or
a probe raises is logged and tried again later: the members that are known stay, and requests go on.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import AsyncIterable, Sequence
from concurrent.futures import Future, InvalidStateError
from concurrent.futures import TimeoutError as FutureTimeoutError

from loggos.balance.pool.background import BackgroundLoop
from loggos.balance.pool.core import PoolCore
from loggos.balance.pool.discovery import EndpointSource, PollSource, parse_endpoints, poll_source
from loggos.balance.pool.error_attribution import is_local_error
from loggos.balance.pool.errors import NoEndpointError
from loggos.balance.pool.health_checks import Check, Probe
from loggos.balance.types import Endpoint
from loggos.base.limits import (
    HEALTH_IN_FLIGHT_MAX,
    POOL_FIRST_MEMBERS_TIMEOUT_S,
    POOL_FIRST_RETRY_S,
    PROBES_IN_FLIGHT_MAX,
)

log = logging.getLogger("loggos.balance")


class PoolMaintenance:
    """`begin` before every request, `send` the probes wanted after it, `close` once."""

    def __init__(
        self,
        core: PoolCore,
        source: EndpointSource,
        *,
        refresh_s: float,
        check: Check | None,
        probe: Probe | None,
        jitter: random.Random,
        first_timeout_s: float = POOL_FIRST_MEMBERS_TIMEOUT_S,
    ) -> None:
        self._core = core
        self._check = check
        self._probe = probe
        self._refresh_s = refresh_s
        self._first_timeout_s = first_timeout_s
        self._background = BackgroundLoop(core.name, self._close_checks)
        self._jitter = jitter
        self._probes = 0
        self._source_error = ""  # why the source gave nothing last
        self._first_members: Future[None] = Future()
        self._poll: PollSource | None = None
        self._watch: AsyncIterable[object] | None = None
        if isinstance(source, AsyncIterable):
            self._watch = source
        elif callable(source):
            self._poll = source
        else:
            self.set(parse_endpoints(source))
        self._needs_background = check is not None or not self._first_members.done()
        self.idle = not self._needs_background  # members are known and nothing runs: there is nothing to `begin`

    @property
    def members_known(self) -> bool:
        return self._first_members.done()

    # --- before a request ----------------------------------------------------------------------------------------------

    async def begin(self) -> None:
        """Sees that the background runs, in this loop unless it runs elsewhere, and that members are known. NoEndpointError."""
        if self._core.closed:
            return  # nothing is started for a request that will be refused
        if self._needs_background and self._background.start_in_loop():
            self._start()
        if not self._first_members.done():
            known = asyncio.shield(asyncio.wrap_future(self._first_members))
            try:
                await asyncio.wait_for(known, self._first_timeout_s)
            except TimeoutError:
                raise self._no_members() from None

    def begin_in_thread(self) -> None:
        """The same, from a thread."""
        if self._core.closed:
            return
        if self._needs_background and self._background.start_in_thread():
            self._start()
        if not self._first_members.done():
            try:
                self._first_members.result(self._first_timeout_s)
            except FutureTimeoutError:
                raise self._no_members() from None

    def _no_members(self) -> NoEndpointError:
        reason = self._source_error or "it has not answered"
        return NoEndpointError(
            f"pool {self._core.name} has no end points: its source named none within {self._first_timeout_s:g} s: {reason}"
        )

    def _start(self) -> None:
        """Where the background has just begun to run."""
        self._probes = 0
        if self._poll is not None:
            self._background.spawn(lambda: self._keep_asking())
        if self._watch is not None:
            self._background.spawn(lambda: self._keep_watching())
        if self._check is not None:
            self._background.spawn(lambda: self._keep_checking())

    # --- members -------------------------------------------------------------------------------------------------------

    def set(self, endpoints: Sequence[Endpoint]) -> None:
        """These are the members."""
        self._core.replace(endpoints)
        self._source_error = "" if endpoints else "it named none"
        if endpoints:
            self._release_waiters()

    def _release_waiters(self) -> None:
        """Nobody waits for the first members any more."""
        try:
            self._first_members.set_result(None)
        except InvalidStateError:
            return  # nobody did

    async def _keep_asking(self) -> None:
        assert self._poll is not None
        while True:
            try:
                self.set(await poll_source(self._poll))
            except Exception as error:  # the user's source: whatever it raises, the members known so far stay
                self._record_source_error(error)
            pause_s = self._refresh_s if self._first_members.done() else min(self._refresh_s, POOL_FIRST_RETRY_S)
            await asyncio.sleep(pause_s * self._jitter.uniform(0.9, 1.1))

    async def _keep_watching(self) -> None:
        assert self._watch is not None
        while True:
            try:
                async for members in self._watch:
                    self.set(parse_endpoints(members))  # type: ignore[arg-type]  # what it is, `checked` finds out
            except Exception as error:  # as above
                self._record_source_error(error)
            await asyncio.sleep(self._refresh_s * self._jitter.uniform(0.9, 1.1))

    def _record_source_error(self, error: Exception) -> None:
        self._source_error = f"{type(error).__name__}: {error}"
        log.warning("pool %s: its source of end points failed, those known stay: %s", self._core.name, self._source_error)

    # --- health --------------------------------------------------------------------------------------------------------

    async def _keep_checking(self) -> None:
        assert self._check is not None
        gate = asyncio.Semaphore(HEALTH_IN_FLIGHT_MAX)
        while True:
            async with asyncio.TaskGroup() as group:
                for endpoint in self._core.members():
                    group.create_task(self._check_one(endpoint, gate))
            await asyncio.sleep(self._check.interval_s * self._jitter.uniform(0.9, 1.1))

    async def _check_one(self, endpoint: Endpoint, gate: asyncio.Semaphore) -> None:
        assert self._check is not None
        reason: str | None = None
        async with gate:
            try:
                await self._check.ask(endpoint)
            except TimeoutError:
                reason = f"health check: no answer within {self._check.timeout_s:g} s"
            except (OSError, EOFError) as error:
                if is_local_error(error):
                    log.warning("pool %s: %s could not be checked from here: %s", self._core.name, endpoint.name, error)
                    return
                reason = f"health check: {error or type(error).__name__}"
        if self._core.record_check(endpoint.name, reason, rise=self._check.rise, fall=self._check.fall):
            log.warning(
                "pool %s: %s is %s", self._core.name, endpoint.name, f"unhealthy: {reason}" if reason else "healthy again"
            )

    # --- probes --------------------------------------------------------------------------------------------------------

    def send_probes(self, *, in_loop: bool) -> None:
        """What the policy wants to know after a request was placed, from its loop or from its thread."""
        if self._probe is not None and (wanted := self._core.probes_wanted()):
            if self._background.start_in_loop() if in_loop else self._background.start_in_thread():
                self._start()
            self._send(wanted)

    def _send(self, wanted: Sequence[Endpoint]) -> None:
        for endpoint in wanted:
            if self._probes >= PROBES_IN_FLIGHT_MAX:
                return
            self._probes += 1  # a bound, not a count to rely on: threads may pass it by a few
            self._background.spawn(lambda endpoint=endpoint: self._probe_one(endpoint))  # type: ignore[misc]

    async def _probe_one(self, endpoint: Endpoint) -> None:
        assert self._probe is not None
        try:
            report = await self._probe(endpoint)
        except Exception as error:  # the user's probe, or an end point in trouble: no report
            log.debug("pool %s: the probe of %s failed: %r", self._core.name, endpoint.name, error)
            return
        finally:
            self._probes -= 1
        if report is not None:
            self._core.probed(endpoint.name, report)

    # --- life ----------------------------------------------------------------------------------------------------------

    def close(self) -> None:
        self._release_waiters()
        self._background.close()

    async def aclose(self) -> None:
        self._release_waiters()
        await self._background.aclose()

    def _close_checks(self) -> None:
        for one in (self._check, self._probe):
            close = getattr(one, "close", None)
            if close is not None:
                close()
