"""Client-side load balancing: chooses the endpoint for each request. It needs no cluster.

    pool/         `Pool`, the entry point for asyncio and threads: leases, retries, discovery and health checks
    adapters/     a pool as the transport of httpx or aiohttp
    middleware/   ASGI and WSGI middleware with which servers report their load
    balancer.py   combines a policy, filters and guards, without I/O
    policies/     which endpoint is chosen: round robin, least request, consistent hashing and others
    filters/      which endpoints are eligible: outlier ejection, circuit breakers, slow start and zones
    guards/       whether a request may be sent: retry budgets, hedging, concurrency limits and deadlines
    supermarket.py  a simulation of the policies on equal servers, checked against published theory
    types.py      endpoints, load reports and the `Policy` interface

This package must not depend on the replicated log or on other services.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from loggos.balance.pool import CallPlan, HttpCheck, HttpProbe, Pool, TcpCheck

__all__ = ["CallPlan", "HttpCheck", "HttpProbe", "Pool", "TcpCheck"]


def __getattr__(name: str) -> Any:
    """Import the pool on first use (PEP 562), so that code that needs only a policy does not import asyncio."""
    if name in __all__:
        from loggos.balance import pool

        return getattr(pool, name)
    raise AttributeError(f"module 'loggos.balance' has no attribute {name!r}")
