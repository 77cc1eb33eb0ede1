"""Derives from the fleet's tables which hosts get a certificate from the CA, and why the others do not."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from loggos.base.errors import ConfigError
from loggos.fleet.managed.names import PROXY
from loggos.fleet.specs.workloads import Acme, WorkloadSpec
from loggos.operations.settings import ROWS_PER_KIND_MAX
from loggos.protocols.proxy_certificates import CERTIFICATE_VARIABLE, KEY_VARIABLE, covering_names
from loggos.protocols.routes import split_route
from loggos.security.sealing import unseal

if TYPE_CHECKING:
    from loggos.fleet.state.tables import FleetTables

HOSTS_MAX: Final = ROWS_PER_KIND_MAX
_PRIVATE_SUFFIXES: Final = (".localhost", ".local", ".internal", ".test", ".example", ".invalid", ".home.arpa")


class OrderPlan(msgspec.Struct, frozen=True):
    """The hosts that need a certificate from a CA. `roots` is the PEM of `acme.ca`, or empty if that cannot be read."""

    acme: Acme
    hosts: tuple[str, ...]
    roots: str = ""
    http_port: int = 0

    @property
    def digest(self) -> str:
        """Identifies the settings. A failure under other settings causes no back-off."""
        return hashlib.sha256(msgspec.json.encode((self.acme, self.roots, self.http_port))).hexdigest()[:16]


class OwnCertificate(NamedTuple):
    """A certificate that the user has stored in a secret."""

    secret: str
    names: tuple[str, ...]
    expires_ms: int


def proxy_spec(fleet: FleetTables) -> WorkloadSpec | None:
    """Return the proxy's current specification, unless there is none or it is stopped."""
    proxy = fleet.workloads.get(PROXY)
    return fleet.spec_of(proxy) if proxy is not None and not proxy.is_stopped else None


def acme_of(spec: WorkloadSpec | None) -> Acme | None:
    """Return the [proxy.acme] of a specification."""
    return spec.tls.acme if spec is not None and spec.tls is not None else None


def routed_hosts(fleet: FleetTables) -> dict[str, list[str]]:
    """Return the services that are not stopped, by the host of their routes."""
    hosts: dict[str, list[str]] = {}
    for workload in fleet.workloads:
        for host in () if workload.is_stopped else hosts_in(fleet.spec_of(workload).proxied):
            hosts.setdefault(host, []).append(workload.name)
    return hosts


def hosts_in(routes: Iterable[str]) -> list[str]:
    """Return the distinct hosts of some routes, sorted."""
    return sorted({split_route(route).host for route in routes} - {""})


def own_pairs(proxy: WorkloadSpec) -> list[tuple[str, str]]:
    """Return the secrets with each of the user's chains and its key, beginning with `certificate` and `key`."""
    variables = dict(proxy.environment)
    first = variables.get(CERTIFICATE_VARIABLE)
    pairs = [(first, variables.get(KEY_VARIABLE, first))] if first else []
    return [*pairs, *(proxy.tls.certificates if proxy.tls else ())]


def own_certificates(fleet: FleetTables, proxy: WorkloadSpec, keys: Sequence[bytes]) -> list[OwnCertificate]:
    """Return those of the user's certificates that can be read. The proxy itself fails on the others."""
    found = []
    for secret, _ in own_pairs(proxy):
        from loggos.security.certificates import expiry_s, host_names  # imported late: a node without TLS saves the memory

        with suppress(ValueError):
            pem = _secret_value(fleet, proxy, secret, keys)
            found.append(OwnCertificate(secret, host_names(pem), int(expiry_s(pem) * 1000)))
    return found


def covering(own: Sequence[OwnCertificate], host: str) -> OwnCertificate | None:
    """Return the certificate of the user that the proxy chooses for a host."""
    return next((each for name in covering_names(host) for each in own if name in each.names), None)


def why_not_ordered(host: str, acme: Acme | None) -> str:
    """Return why no certificate can be ordered for a host, or "". A CA with roots of its own may know private names."""
    if acme is None:
        return "none of the proxy's certificates covers it: add one to certificates, or add [proxy.acme]"
    advice = "route a public name, or add your own certificate to [proxy] certificates"
    if host.startswith("*"):
        return "a wildcard cannot be validated over HTTP: route each name, or add your own certificate to [proxy] certificates"
    if host.rpartition(".")[2].isdigit() or ":" in host:
        return f"it is an IP address: {advice}"
    if "." not in host or (not acme.ca and host.endswith(_PRIVATE_SUFFIXES)):
        return f"it is not a public name: {advice}"
    return ""


def order_plan(fleet: FleetTables, keys: Sequence[bytes], proxy: WorkloadSpec | None = None) -> OrderPlan | None:
    """Return what is to be ordered, or None without [proxy.acme] and in a rehearsal. `proxy` replaces the current one."""
    proxy = proxy or proxy_spec(fleet)
    if proxy is None or proxy.tls is None or (acme := proxy.tls.acme) is None or fleet.is_rehearsal:
        return None
    own = own_certificates(fleet, proxy, keys)
    hosts = sorted(host for host in routed_hosts(fleet) if not why_not_ordered(host, acme) and not covering(own, host))
    roots = _secret_value(fleet, proxy, acme.ca, keys).decode("ascii", errors="ignore")
    return OrderPlan(acme, tuple(hosts), roots, proxy.tls.http_port)


def _secret_value(fleet: FleetTables, proxy: WorkloadSpec, name: str, keys: Sequence[bytes]) -> bytes:
    """Return a secret that the proxy receives, or b"" if it is missing or cannot be decrypted."""
    versions = {each.name: each.version for each in proxy.secrets}
    try:
        return unseal(name, fleet.secrets[name, versions[name] or fleet.secret_version(name)].sealed, keys)
    except (ConfigError, KeyError):
        return b""
