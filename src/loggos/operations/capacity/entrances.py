"""Resolves the hosts of a cluster's routes, to find out at which machines new visitors arrive."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from loggos.fleet.impact.inputs import Entrance
from loggos.fleet.managed.registry import built_in
from loggos.fleet.placement.tables import Tables
from loggos.fleet.proxy.origins import visitor_addresses
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.node.config import is_loopback
from loggos.protocols.routes import is_single_host, split_route

HOSTS_MAX: Final = 50  # each takes a thread; the shortest names come first, since previews have long ones
RESOLVE_S: Final = 2.0  # for all hosts together


class Resolved(NamedTuple):
    """A host's addresses, and the name that has them, to which CNAME records may have led."""

    name: str
    addresses: Sequence[str]


def resolve(host: str) -> Resolved:
    """Return what this machine's resolver knows of a host. Raises OSError."""
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM, flags=socket.AI_CANONNAME)
    return Resolved(found[0][3].lower().removesuffix(".") or host, [str(each[4][0]) for each in found])


def read_entrances(tables: Tables, resolver: Callable[[str], Resolved] = resolve) -> tuple[Entrance, ...]:
    """Return where each routed host leads. A cluster on loopback has no visitors from elsewhere, so nothing is resolved."""
    proxies = [each for each in tables.revisions if built_in(each.workload).serves_routes]
    if not proxies or all(is_loopback(node.offer.host) for node in tables.nodes):
        return ()
    proxy = max(proxies, key=lambda each: each.number).spec
    routed = {split_route(route).host for each in tables.revisions for route in each.spec.proxied}
    public = [host for host in routed if is_single_host(host) and "." in host and not host.endswith(".localhost")]
    hosts = sorted(public, key=lambda host: (len(host), host))[:HOSTS_MAX]
    answers = _resolve_all(hosts, resolver)
    late = f"it was not resolved within {RESOLVE_S:g} s"
    return tuple(_entrance(tables, proxy, host, answers.get(host, late)) for host in hosts)


def _resolve_all(hosts: Sequence[str], resolver: Callable[[str], Resolved]) -> dict[str, Resolved | str]:
    """Return the addresses of each host that is resolved in time, or why it has none."""
    answers: dict[str, Resolved | str] = {}

    def ask(host: str) -> None:
        try:
            answers[host] = resolver(host)
        except OSError as error:
            answers[host] = f"it does not resolve ({error.strerror or error})"

    # A lookup cannot be interrupted, and a daemon thread does not delay the exit.
    threads = [threading.Thread(target=ask, args=(host,), daemon=True) for host in hosts]
    for thread in threads:
        thread.start()
    deadline_s = time.monotonic() + RESOLVE_S
    for thread in threads:
        thread.join(max(deadline_s - time.monotonic(), 0))
    return dict(answers)


def _entrance(tables: Tables, proxy: WorkloadSpec, host: str, answer: Resolved | str) -> Entrance:
    if isinstance(answer, str):
        return Entrance(host, error=answer)
    owners = {address: row.node for row in tables.nodes for address in (row.offer.host, *row.offer.public_addresses)}
    addresses = sorted(set(answer.addresses))
    foreign = tuple(each for each in addresses if each not in owners)
    # A client that fails with IPv6 falls back to IPv4 within moments, so IPv4 decides.
    deciding = [each for each in addresses if ":" not in each] or addresses
    nodes = tuple(owners.get(each, 0) for each in deciding)
    names = proxy.dns.names if proxy.dns else ()
    is_named = answer.name in names
    is_covered = any(name.startswith("*") and answer.name.endswith(name.removeprefix("*")) for name in names)
    if proxy.dns is None or not (is_named or is_covered):
        return Entrance(host, nodes, foreign)
    spare = tuple(row.node for row in tables.nodes if visitor_addresses(proxy, row.offer))
    return Entrance(host, nodes, foreign, proxy.dns.withdrawal_s + proxy.dns.ttl_s, spare, needs_wildcard=not is_named)
