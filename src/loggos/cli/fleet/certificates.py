"""`loggos fleet certificates`, and what `loggos fleet apply` prints about the certificates of its hosts."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, Final

import msgspec
from typer import Option

from loggos.base.errors import LoggosError
from loggos.base.retrying import poll
from loggos.cli.connection import fleet_client
from loggos.cli.exit_codes import CommandError, Situation
from loggos.cli.fleet import text
from loggos.cli.framework import DEFAULT_CLUSTER, ClusterOption, JsonOption
from loggos.client.fleet.api import FleetClient
from loggos.fleet.proxy.service import proxy_among
from loggos.fleet.workloads import WorkloadSpec
from loggos.operations.certificates.views import CertificateList, CertificateView
from loggos.protocols.proxy_certificates import HTTPS_PORT

RETRY_WAIT_S: Final = 60.0
POLL_S: Final = 0.5
_UNDER_WAY: Final = ("ordering", "renewing")
_RETRY_HELP: Final = "Repeat this host's failed order at once, and wait for the result"


def certificates(
    retry: Annotated[str, Option("--retry", metavar="HOST", help=_RETRY_HELP, show_default=False)] = "",
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: JsonOption = False,
) -> None:
    """List the certificate of each routed host, or why it has none.

    Example: loggos fleet certificates --retry shop.example.org
    """
    with fleet_client(cluster) as api:
        listed = _retry(api, retry) if retry else _list(api)
    text.warn_if_stale(listed.is_current)
    if as_json:
        text.print_json(listed)
    elif listed.certificates:
        print(*text.table(("HOST", "STATE", "SOURCE", "EXPIRES", "NEXT ORDER"), list(map(_cells, listed.certificates))), sep="\n")
        for view in listed.certificates:
            if view.detail:
                print("", text.wrapped(f"{view.host}: {view.detail}", "", "  "), sep="\n")
    else:
        print("No host is served over HTTPS. That takes a service with a route, and [proxy.acme] or a certificate in [proxy].")
    for view in listed.certificates if retry else ():
        if view.state != "valid":
            outcome = "is still under way" if view.state in _UNDER_WAY else "has failed again"
            raise CommandError(Situation.NEGATIVE_RESULT, f"the order for {view.host} {outcome}")


def _list(api: FleetClient, routes: Sequence[str] = (), proxy: WorkloadSpec | None = None) -> CertificateList:
    return msgspec.convert(api.call_through_election("certificate.list", routes=routes, proxy=proxy), CertificateList)


def _retry(api: FleetClient, host: str) -> CertificateList:
    api.call_through_election("certificate.retry", host=host)
    return poll(lambda: _list(api, [host]), RETRY_WAIT_S, POLL_S, until=_is_settled)


def _is_settled(listed: CertificateList) -> bool:
    return not any(view.state in _UNDER_WAY for view in listed.certificates)


def _cells(view: CertificateView) -> list[str]:
    times = [text.moment(wall_ms) if wall_ms else "-" for wall_ms in (view.expires_ms, view.next_ms)]
    return [view.host, view.state, view.source or "-", *times]


def show_certificates(api: FleetClient, specs: Sequence[WorkloadSpec], *, is_dry_run: bool) -> None:
    """Print what happens to the certificates of a file's hosts, or of all hosts if it has [proxy] but no routes."""
    routes = [route for spec in specs for route in spec.proxied]
    proxy = proxy_among(specs)
    if not routes and proxy is None:
        return
    with suppress(LoggosError):  # An agent of an earlier release lacks the route, and the file has been applied regardless.
        listed = _list(api, routes, proxy)
        for view in listed.certificates:
            print(text.wrapped(_outlook(view, listed.https_port, is_dry_run), "", "  "))


def _outlook(view: CertificateView, https_port: int, is_dry_run: bool) -> str:
    if view.state == "none":
        return f"{view.host} gets no certificate: {view.detail}."
    port = "" if https_port in (0, HTTPS_PORT) else f":{https_port}"
    site = f"https://{view.host}{port}" if https_port else view.host
    if view.state == "failed":
        return f"{site}: its order has failed: {view.detail}. After a fix, run `loggos fleet certificates --retry {view.host}`."
    if view.state in _UNDER_WAY:
        verb = "would be ordered" if is_dry_run else "is being ordered: `loggos fleet certificates` shows the result"
        return f"{site}: a certificate {verb}."
    verb = "expired at" if view.state == "expired" else "is valid until"
    return f"{site}: its certificate ({view.source}) {verb} {text.moment(view.expires_ms)}."
