"""Middleware with which ASGI and WSGI servers report their load to clients.

    meter.py    measures requests in flight and the expected latency
    header.py   formats and parses the ORCA response header `endpoint-load-metrics`
    asgi.py     `ReportLoadASGI`, which adds the header and answers probes
    wsgi.py     `ReportLoadWSGI`, the same for WSGI

A pool's adapters read the header from every response, and `HttpProbe` asks for it at a dedicated path, by default `/-/load`.

This package must not depend on `Pool` or on policies.
"""

from __future__ import annotations

from loggos.balance.middleware.asgi import ReportLoadASGI
from loggos.balance.middleware.header import HEADER, PROBE_PATH, parse_report, render_report
from loggos.balance.middleware.meter import LoadMeter
from loggos.balance.middleware.wsgi import ReportLoadWSGI

__all__ = ["HEADER", "PROBE_PATH", "LoadMeter", "ReportLoadASGI", "ReportLoadWSGI", "parse_report", "render_report"]
