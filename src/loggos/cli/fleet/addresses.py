"""Tells the user where the proxy serves what was deployed."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from loggos.base.addresses import address_parts
from loggos.cli.fleet import text
from loggos.client.admin_api import AdminError
from loggos.fleet.api.views import Details, Listing
from loggos.fleet.managed.names import PROXY
from loggos.fleet.proxy.origins import origin_at
from loggos.protocols.routes import ANY_HOST, split_route

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient


def show_routes(api: FleetClient, routes: Sequence[str]) -> Details | None:
    """Print where the routes are served, and return the proxy. A user who may not view that still needs the routes."""
    hosts = ", ".join(routes)
    proxy = None
    try:
        proxy = msgspec.convert(api.call("fleet.show", name=PROXY), Details)
        addresses = sorted(task.address for task in proxy.tasks if task.state == "ready")
        verdict = f"The proxy serves {hosts} at {', '.join(addresses)}." if addresses else ""
    except AdminError as error:
        verdict = f"Whether the proxy serves {hosts} is unknown: {error}"
        with suppress(AdminError):  # A deployer may see its state, but not its tasks.
            for status in msgspec.convert(api.call("fleet.list", names=[PROXY]), Listing).workloads:
                verdict = f"The proxy serves {hosts}." if status.ready else ""
    print("", text.wrapped(verdict or f"No proxy is known to serve {hosts}: see `loggos fleet why proxy`."), sep="\n")
    if proxy is not None and (dns := proxy.spec.dns) is not None:
        print(text.wrapped(f"The cluster keeps the DNS records of {', '.join(dns.names)}. `loggos status` reports a failure."))
    return proxy


def site_url(proxy: Details, routes: Sequence[str]) -> str:
    """Return the URL of the route with the shortest path, or "" if no route has a host that a browser can open."""
    ready = sorted((task for task in proxy.tasks if task.state == "ready"), key=lambda task: task.node)
    pages = [route for route in map(split_route, routes) if route.host == ANY_HOST or (route.host and not route.is_wildcard)]
    if not ready or not pages:
        return ""
    route = min(pages, key=lambda each: len(each.path))
    address = ready[0].address
    host = address.rpartition(":")[0] if route.host == ANY_HOST else route.host
    origin = origin_at(proxy.spec, int(address_parts(address)[1]), host)
    return f"{origin.scheme}://{origin.authority}{route.path}/"
