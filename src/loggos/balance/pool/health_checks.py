"""Active health checks, which test whether an endpoint responds, and probes, which ask for its load.

    health=TcpCheck()              a connection can be opened
    health=HttpCheck("/healthz")   a GET returns an expected status
    probe=HttpProbe()              a GET returns the header `endpoint-load-metrics` (middleware/header.py)
    probe=my_probe                 any `async def my_probe(endpoint) -> LoadReport | None`

They only do the I/O. The pool decides when to run them and what their results mean.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from typing import Final

from loggos.balance.middleware.header import HEADER, PROBE_PATH, parse_report
from loggos.balance.pool.discovery import split_address
from loggos.balance.pool.http1 import HttpGetter
from loggos.balance.types import Endpoint, LoadReport
from loggos.base.errors import ConfigError

HEALTH_INTERVAL_S: Final = 5.0  # between active checks of one endpoint; at two failures, a dead idle one is noticed in 10 s
HEALTH_TIMEOUT_S: Final = 1.0  # for one check: far above a round trip between regions
PROBE_TIMEOUT_S: Final = 0.5  # an older probe response does not reflect the present load

Probe = Callable[[Endpoint], Awaitable[LoadReport | None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    """The base class of active health checks. Subclasses implement `ask`.

    - `interval_s`: the seconds between two checks of an endpoint.
    - `timeout_s`: the timeout of one check, in seconds.
    - `fall`: this many consecutive failures make an endpoint unhealthy.
    - `rise`: this many consecutive successes make it healthy again.

    Raises `ConfigError` if a value is out of range.
    """

    interval_s: float = HEALTH_INTERVAL_S
    timeout_s: float = HEALTH_TIMEOUT_S
    fall: int = 2
    rise: int = 1

    def __post_init__(self) -> None:
        if not (self.interval_s > 0 and self.timeout_s > 0):
            raise ConfigError(f"health check: interval_s {self.interval_s} and timeout_s {self.timeout_s} must be above 0")
        if self.fall < 1 or self.rise < 1:
            raise ConfigError(f"health check: fall {self.fall} and rise {self.rise} must be at least 1")

    async def ask(self, endpoint: Endpoint) -> None:
        """Check `endpoint` once. Return if it is healthy, and raise `OSError` or `TimeoutError` with the reason if it is not."""
        raise OSError("Check is only a base class: use TcpCheck or HttpCheck")

    def close(self) -> None:
        """Close any connections that the check keeps open. The pool calls this when it is closed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TcpCheck(Check):
    """A health check that passes if a TCP connection can be opened. The arguments are those of `Check`."""

    async def ask(self, endpoint: Endpoint) -> None:
        host, port = split_address(endpoint.name)
        async with asyncio.timeout(self.timeout_s):
            _, writer = await asyncio.open_connection(host, port)
        writer.close()


@dataclass(frozen=True, slots=True)
class HttpCheck(Check):
    """A health check that passes if a GET of `path` returns one of `statuses`. It also takes the arguments of `Check`.

    `tls` enables HTTPS. `host` is the name for the Host header and the certificate, by default the endpoint's address.
    """

    path: str = PROBE_PATH
    statuses: Collection[int] = range(200, 400)
    tls: ssl.SSLContext | None = None
    host: str | None = None
    _getter: HttpGetter = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        Check.__post_init__(self)
        object.__setattr__(self, "_getter", HttpGetter(self.path, tls=self.tls, host=self.host))

    async def ask(self, endpoint: Endpoint) -> None:
        async with asyncio.timeout(self.timeout_s):
            response = await self._getter.get(endpoint.name)
        if response.status not in self.statuses:
            raise OSError(f"GET {self.path} returned {response.status}")

    def close(self) -> None:
        self._getter.close()


class HttpProbe:
    """Asks an endpoint for its load, with a GET of the `path` that `ReportLoadASGI` and `ReportLoadWSGI` serve.

    Pass it as `Pool(probe=HttpProbe())`.

    `timeout_s` is in seconds, and `tls` and `host` are as for `HttpCheck`. Calling it with an `Endpoint` returns the
    `LoadReport`, or None if the response has none.
    """

    def __init__(
        self,
        path: str = PROBE_PATH,
        *,
        timeout_s: float = PROBE_TIMEOUT_S,
        tls: ssl.SSLContext | None = None,
        host: str | None = None,
    ) -> None:
        if timeout_s <= 0:
            raise ConfigError(f"probe: timeout_s {timeout_s} must be above 0")
        self._timeout_s = timeout_s
        self._getter = HttpGetter(path, tls=tls, host=host)

    async def __call__(self, endpoint: Endpoint) -> LoadReport | None:
        async with asyncio.timeout(self._timeout_s):
            response = await self._getter.get(endpoint.name)
        return parse_report(response.headers.get(HEADER))

    def close(self) -> None:
        """Close the probe's idle connections. The pool calls this when it is closed."""
        self._getter.close()
