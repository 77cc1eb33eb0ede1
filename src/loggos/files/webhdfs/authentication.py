"""Identifies the caller of a request, like Hadoop's simple authentication.

The parameter `user.name` is trusted only from loopback and from the networks that the configuration lists. A request without it
runs as dr.who, as in Hadoop.
"""

from __future__ import annotations

import ipaddress
import re
from functools import lru_cache
from typing import Final

from loggos.files.commands import Caller
from loggos.files.context import FilesConfig
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import NAME_BYTES_MAX
from loggos.files.namespace.inodes import SUPERGROUP
from loggos.files.webhdfs.call import outside_domain
from loggos.node.config import parse_ip

ANONYMOUS_USER: Final = "dr.who"
_NAME: Final = re.compile(r"^[A-Za-z_][A-Za-z0-9._-]*[$]?$")


class Authenticator:
    """Determines a request's user and groups from the client's address and the parameters `user.name` and `doas`.

    The results are cached.
    """

    def __init__(self, section: FilesConfig, superuser: str) -> None:
        self._groups = section.groups
        self._superuser = superuser
        self._trusted = [ipaddress.ip_network(network, strict=False) for network in section.trusted]
        self.authenticate = lru_cache(1024)(self._authenticate)

    def _authenticate(self, peer: str, user: str, doas: str) -> Caller:
        """Return the user and groups as which a request from the address `peer` runs.

        Raises FilesError if a name is invalid, the address is not trusted, or `user` may not impersonate `doas`.
        """
        for parameter, name in (("user.name", user), ("doas", doas)):
            if name and name != self._superuser and (len(name) > NAME_BYTES_MAX or not _NAME.fullmatch(name)):
                raise outside_domain(parameter, name, _NAME.pattern)
        if user not in ("", ANONYMOUS_USER) and not self._is_trusted(peer):
            advice = f"leave it out to be {ANONYMOUS_USER}, or add the client's network to `trusted` under [files]"
            raise FilesError(
                ErrorKind.SECURITY, f"user.name is trusted on loopback only, and this request is from {peer}: {advice}"
            )
        caller = self._caller(user or ANONYMOUS_USER, peer)
        if doas not in ("", caller.user) and not caller.is_super:
            raise FilesError(ErrorKind.IMPERSONATION, f"User: {caller.user} is not allowed to impersonate {doas}")
        return self._caller(doas, peer) if doas else caller

    def _caller(self, user: str, peer: str) -> Caller:
        groups = tuple([group for group, members in self._groups.items() if user in members])
        return Caller(user, groups, user == self._superuser or SUPERGROUP in groups, address=peer)

    def _is_trusted(self, peer: str) -> bool:
        if (address := parse_ip(peer)) is None:
            return False
        plain = getattr(address, "ipv4_mapped", None) or address
        return plain.is_loopback or any(plain in network for network in self._trusted)
