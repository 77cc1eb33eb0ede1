"""Adds the proxy to a deployment whose services have routes. That needs no right, since the caller cannot configure it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from loggos.fleet.managed.names import PROXY
from loggos.fleet.managed.registry import proxy_among
from loggos.fleet.proxy.table import default_proxy
from loggos.fleet.specs.workloads import SecretRef, WorkloadSpec

if TYPE_CHECKING:
    from loggos.fleet.state.tables import FleetTables


def missing_proxy(tables: FleetTables, specs: Sequence[WorkloadSpec]) -> list[WorkloadSpec]:
    """Return the proxy if these services need one and none runs."""
    if not any(spec.proxied for spec in specs) or proxy_among(specs):
        return []
    proxy = tables.workloads.get(PROXY)
    if proxy is None or proxy.is_removed:
        return [default_proxy()]
    if not proxy.is_stopped and proxy.failed != proxy.revision:
        return []
    # The proxy is stopped or has failed. Its secrets are named without versions, since its certificate may have been renewed.
    spec = tables.spec_of(proxy)
    return [replace(spec, secrets=tuple(SecretRef(secret.name) for secret in spec.secrets))]
