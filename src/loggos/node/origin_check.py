"""Keeps web pages away from a node's HTTP ports. A browser on the node's machine is on loopback, whosever page it shows.

A page of another site gives itself away by Origin or Sec-Fetch-Site. One whose own name was pointed at this node (DNS rebinding)
does by Host: so that must be an address, a name that no public DNS has, or one that the configuration knows.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from loggos.node.config import NodeConfig, parse_ip

_HOST: Final = re.compile(r"(?:\[([0-9a-f:.]{2,45})\]|([a-z0-9_.-]{1,253}))(?::[0-9]{1,5})?")
_PRIVATE: Final = (".localhost", ".local", ".internal")


class OriginCheck:
    """`objection(host, origin, site)`, of those three headers: why the request is refused; "" if it is not."""

    def __init__(self, config: NodeConfig) -> None:
        names = (*config.http_names, config.host, *[host for host, _ in config.peer_addresses().values()])
        self._names = {name.lower().removesuffix(".") for name in names}
        self.rejection_reason = lru_cache(256)(self._rejection_reason)

    def _rejection_reason(self, host: str, origin: str | None, site: str | None) -> str:
        if (match := _HOST.fullmatch(host.lower())) is None:
            return "The request has no Host, several, or one that is none: send the name or address of this node"
        name = (match[1] or match[2]).removesuffix(".")
        if "." in name and parse_ip(name) is None and not name.endswith(_PRIVATE) and not {name, "*"} & self._names:
            return f"This node does not know itself as {name}: use its address, or add that to http_names in its configuration"
        if site in ("cross-site", "same-site") or (origin is not None and origin.lower().partition("://")[2] != host.lower()):
            return "A page of another origin may not call this node: use a program, or type the address"
        return ""
