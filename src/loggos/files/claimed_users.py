"""Users without security, who only claim a name. A name is accepted from loopback and from the configuration's networks."""

from __future__ import annotations

import ipaddress
import re
from typing import Final

from loggos.files.commands import Caller
from loggos.files.context import FilesConfig
from loggos.files.limits import NAME_BYTES_MAX
from loggos.files.namespace.inodes import SUPERGROUP
from loggos.node.config import parse_ip

USER_NAME: Final = re.compile(r"^[A-Za-z_][A-Za-z0-9._-]*[$]?$")


class ClaimedUsers:
    """Knows which names and addresses are accepted, and each user's groups."""

    def __init__(self, section: FilesConfig, superuser: str) -> None:
        self._groups = section.groups
        self._superuser = superuser
        self._trusted = [ipaddress.ip_network(network, strict=False) for network in section.trusted]

    def is_valid(self, name: str) -> bool:
        """Return whether a user can have this name."""
        return name == self._superuser or (len(name) <= NAME_BYTES_MAX and USER_NAME.fullmatch(name) is not None)

    def is_trusted(self, peer: str) -> bool:
        """Return whether a client at this address may claim a name."""
        if (address := parse_ip(peer)) is None:
            return False
        plain = getattr(address, "ipv4_mapped", None) or address
        return plain.is_loopback or any(plain in network for network in self._trusted)

    def caller(self, user: str, peer: str) -> Caller:
        """Return the user with its groups."""
        groups = tuple([group for group, members in self._groups.items() if user in members])
        return Caller(user, groups, user == self._superuser or SUPERGROUP in groups, address=peer)
