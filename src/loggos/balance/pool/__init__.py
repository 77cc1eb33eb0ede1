"""`Pool`: client-side load balancing for asyncio and threads.

pool.py                the public class
lease.py               one request's use of one endpoint
retries.py               retries, deadlines and hedging
error_attribution.py   which exceptions count against an endpoint
core.py                the pool's state under one lock, without I/O
discovery.py           validation and polling of endpoint lists
health_checks.py       TCP and HTTP health checks and load probes; http1.py is their client
maintenance.py         runs discovery, health checks and probes; background.py provides the event loop
errors.py              the pool's own exceptions
"""

from __future__ import annotations

from loggos.balance.pool.core import EndpointStatus
from loggos.balance.pool.discovery import split_address
from loggos.balance.pool.error_attribution import blames
from loggos.balance.pool.errors import (
    BudgetExhaustedError,
    DeadlineExceededError,
    LimitedError,
    NoEndpointError,
    PoolClosedError,
    PoolError,
)
from loggos.balance.pool.health_checks import Check, HttpCheck, HttpProbe, Probe, TcpCheck
from loggos.balance.pool.lease import Lease
from loggos.balance.pool.pool import Pool
from loggos.balance.pool.retries import CallPlan, Verdict

__all__ = [
    "BudgetExhaustedError",
    "CallPlan",
    "Check",
    "DeadlineExceededError",
    "EndpointStatus",
    "HttpCheck",
    "HttpProbe",
    "Lease",
    "LimitedError",
    "NoEndpointError",
    "Pool",
    "PoolClosedError",
    "PoolError",
    "Probe",
    "TcpCheck",
    "Verdict",
    "blames",
    "split_address",
]
