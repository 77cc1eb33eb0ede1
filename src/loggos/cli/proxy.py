"""`loggos proxy`: its options. The process itself is in proxy_process.py."""

from __future__ import annotations

import os
import ssl
from pathlib import Path
from typing import Annotated, Final

import typer

from loggos.base.addresses import split_address
from loggos.base.errors import ConfigError
from loggos.base.task_identity import PROFILE_FILE, own_task
from loggos.cli.fleet.connect import fleet_client
from loggos.cli.framework import DEFAULT_CLUSTER, ClusterOption
from loggos.protocols.service_watch import Replica, ServiceListing

DEFAULT_PORT: Final = 8000
BASE_MIB: Final = 64  # of the process without clients. Half of the rest is for buffers, since their sizes are estimates.
BUFFERS_MIB_MIN: Final = 4
CERTIFICATE_VARIABLE: Final = "LOGGOS_PROXY_CERTIFICATE"  # in a task, these two name the secrets that [proxy] sets
KEY_VARIABLE: Final = "LOGGOS_PROXY_KEY"

_ROUTE_HELP: Final = "Send requests for HOST (or * for any) to fixed addresses instead of following a cluster. Repeatable."
_POLICY_HELP: Final = "The balancing policy of the fixed routes. [default: least_request]"
_CERT_HELP: Final = "Serve HTTPS with this PEM certificate chain."
_KEY_HELP: Final = "The certificate's private key. [default: in the file of --cert]"
_MEMORY_HELP: Final = "The MiB of memory to stay within, by closing slow clients."
_TRUST_HELP: Final = "Keep the X-Forwarded-* headers of clients. Use it only behind another proxy that sets them."


def proxy(
    route: Annotated[list[str] | None, typer.Option(metavar="HOST=ADDRESS,...", help=_ROUTE_HELP)] = None,
    policy: Annotated[str, typer.Option(help=_POLICY_HELP, show_default=False)] = "",
    host: Annotated[str, typer.Option(envvar="LOGGOS_HOST", help="The address to listen on.")] = "127.0.0.1",
    port: Annotated[int, typer.Option(envvar="PORT", min=0, max=65535, help="The port to listen on.")] = DEFAULT_PORT,
    cert: Annotated[Path | None, typer.Option(help=_CERT_HELP, show_default=False)] = None,
    key: Annotated[Path | None, typer.Option(help=_KEY_HELP, show_default=False)] = None,
    timeout: Annotated[float, typer.Option(min=0.1, help="Seconds that a request may pass without any data.")] = 60.0,
    stop_timeout: Annotated[float, typer.Option(min=0, help="Seconds for requests in flight after SIGTERM.")] = 8.0,
    connections: Annotated[int, typer.Option(min=1, help="The most client connections.")] = 10_000,
    memory: Annotated[int, typer.Option(envvar="LOGGOS_PROXY_MEMORY", metavar="MIB", min=1, help=_MEMORY_HELP)] = 256,
    trust_forwarded: Annotated[bool, typer.Option("--trust-forwarded", help=_TRUST_HELP)] = False,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    as_json: Annotated[bool, typer.Option("--json", help="Print the address as JSON.")] = False,
) -> None:
    """Run an HTTP reverse proxy that routes by host name to the ready replicas of the fleet's services.

    Example: loggos proxy --route '*=127.0.0.1:8001,127.0.0.1:8002'
    """
    from loggos.balance.proxy.settings import Settings
    from loggos.cli.proxy_process import Listener, connections_allowed, run_proxy

    if policy and not route:
        raise ConfigError("--policy applies only to --route: set a service's policy in its fleet file")
    listener = Listener(host, port, tls_context(cert, key), as_json)
    settings = Settings(
        connections_max=connections_allowed(connections),
        memory_bytes_max=max((memory - BASE_MIB) // 2, BUFFERS_MIB_MIN) << 20,
        silence_s=timeout,
        stop_s=stop_timeout,
        trusts_forwarded=trust_forwarded,
    )
    if route:
        run_proxy(listener, settings, fixed_services(route, policy))
    elif own_task(cluster) and os.environ.get("LOGGOS_WORKLOAD") == "proxy":
        from loggos.client.fleet.proxy_client import ProxyClient

        run_proxy(listener, settings, ProxyClient(cluster, Path(os.environ["LOGGOS_SECRETS"], PROFILE_FILE)))
    else:
        run_proxy(listener, settings, fleet_client(cluster))


def fixed_services(routes: list[str], policy: str) -> list[ServiceListing]:
    """Return a service for each "HOST=ADDRESS,ADDRESS". Raises ConfigError."""
    from loggos.balance.policies import options

    if policy:
        options(policy)
    services: dict[str, ServiceListing] = {}
    for route in routes:
        host, _, addresses = route.lower().partition("=")
        if not host or not addresses or ":" in host or "/" in host:
            raise ConfigError(f"the route {route!r} is not HOST=ADDRESS,...: write for example shop.example.org=127.0.0.1:8001")
        if host in services:
            raise ConfigError(f"the host {host!r} has two routes: list all its addresses in one, separated by commas")
        replicas = tuple(Replica(_checked_address(address.strip())) for address in addresses.split(","))
        services[host] = ServiceListing(host, replicas, (host,), policy)
    return list(services.values())


def _checked_address(address: str) -> str:
    try:
        host, port = split_address(address)
        if host.encode("idna") and "/" not in host and 0 < port < 1 << 16:
            return address
    except ValueError:
        pass
    raise ConfigError(f"the address {address!r} is not host:port: write for example 127.0.0.1:8001")


def tls_context(certificate: Path | None, key: Path | None) -> ssl.SSLContext | None:
    """Return the TLS context for these files or else for the task's secrets, or None if there are none. Raises ConfigError."""
    if certificate is None and key is None and (secrets := os.environ.get("LOGGOS_SECRETS")):
        names = (os.environ.get(CERTIFICATE_VARIABLE), os.environ.get(KEY_VARIABLE))
        certificate, key = (Path(secrets, name) if name else None for name in names)
    if certificate is None:
        if key is not None:
            raise ConfigError(f"the key {key} has no certificate: add --cert")
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.set_alpn_protocols(["http/1.1"])
    try:
        context.load_cert_chain(certificate, key, password="")  # never ask at a terminal
    except OSError as error:
        reason = "they are not a PEM certificate and its unencrypted key" if isinstance(error, ssl.SSLError) else error.strerror
        raise ConfigError(f"cannot use the certificate {certificate} with the key in {key or certificate}: {reason}") from None
    return context
