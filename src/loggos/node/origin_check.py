"""Protects a node's HTTP ports from web pages. A browser on the node's host can reach loopback, whichever site it shows.

Cross-site requests are recognised by Origin or Sec-Fetch-Site. DNS rebinding, where a site points its own name at this node, is
recognised by Host: it must be an IP address, a name that public DNS cannot serve, or a name from the configuration.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from loggos.node.config import NodeConfig, parse_ip

_HOST: Final = re.compile(r"(?:\[([0-9a-f:.]{2,45})\]|([a-z0-9_.-]{1,253}))(?::[0-9]{1,5})?")
_PRIVATE: Final = (".localhost", ".local", ".internal")


def configured_names(config: NodeConfig) -> tuple[str, ...]:
    """Return the host names and addresses that a node's configuration gives to it and to its peers."""
    return (*config.http_names, *config.security.names, config.host, *[host for host, _ in config.peer_addresses().values()])


class OriginCheck:
    """Protects a node's HTTP ports from cross-site browser requests and from DNS rebinding.

    `rejection_reason(host, origin, site)` takes the Host, Origin and Sec-Fetch-Site headers, and returns why the request is
    rejected, or "" if it is allowed.
    """

    def __init__(self, server: NodeConfig | Iterable[str]) -> None:
        """Allow the host names in a node's configuration, or the given ones."""
        names = server if isinstance(server, Iterable) else configured_names(server)
        self._names = {name.lower().removesuffix(".") for name in names}
        self.rejection_reason = lru_cache(256)(self._rejection_reason)

    def _rejection_reason(self, host: str, origin: str | None, site: str | None) -> str:
        if (match := _HOST.fullmatch(host.lower())) is None:
            return "The Host header is missing, repeated or invalid: send the name or address of this node"
        name = (match[1] or match[2]).removesuffix(".")
        is_public_name = "." in name and parse_ip(name) is None and not name.endswith(_PRIVATE)
        if is_public_name and not {name, "*"} & self._names:
            return f"Unknown host name {name}: use the node's IP address, or add the name to http_names in its configuration"
        has_other_origin = origin is not None and origin.lower().partition("://")[2] != host.lower()
        if site in ("cross-site", "same-site") or has_other_origin:
            return "Cross-origin browser requests are not allowed: use a program, or enter the address directly"
        return ""
