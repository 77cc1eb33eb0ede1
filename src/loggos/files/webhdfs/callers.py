"""Who asks. Authentication has its place here; without it `user.name` is believed from this machine, and from the networks that
the configuration trusts. Whoever gives no name is dr.who, as in Hadoop."""

from __future__ import annotations

import ipaddress
import re
from functools import lru_cache
from typing import Final

from loggos.files.commands import Caller
from loggos.files.errors import Kind, Refusal
from loggos.files.limits import NAME_BYTES_MAX
from loggos.files.namespace.records import SUPERGROUP
from loggos.files.site import Section
from loggos.files.webhdfs.call import outside
from loggos.node.config import ip_of

NOBODY: Final = "dr.who"
_NAME: Final = re.compile(r"^[A-Za-z_][A-Za-z0-9._-]*[$]?$")


class Callers:
    def __init__(self, section: Section, superuser: str) -> None:
        self._groups, self._superuser = section.groups, superuser
        self._trusted = [ipaddress.ip_network(network, strict=False) for network in section.trusted]
        self.of = lru_cache(1024)(self._of)

    def _of(self, peer: str, user: str, acts_for: str) -> Caller:
        """Refusal."""
        for parameter, name in (("user.name", user), ("doas", acts_for)):
            if name and name != self._superuser and (len(name) > NAME_BYTES_MAX or not _NAME.fullmatch(name)):
                raise outside(parameter, name, _NAME.pattern)
        if user not in ("", NOBODY) and not self._is_believed(peer):
            advice = f"leave it out to be {NOBODY}, or add the client's network to `trusted` under [files]"
            raise Refusal(Kind.SECURITY, f"user.name is believed on loopback only, and this request is from {peer}: {advice}")
        caller = self._named(user or NOBODY, peer)
        if acts_for not in ("", caller.user) and not caller.is_super:
            raise Refusal(Kind.IMPERSONATION, f"User: {caller.user} is not allowed to impersonate {acts_for}")
        return self._named(acts_for, peer) if acts_for else caller

    def _named(self, user: str, peer: str) -> Caller:
        groups = tuple([group for group, members in self._groups.items() if user in members])
        return Caller(user, groups, user == self._superuser or SUPERGROUP in groups, address=peer)

    def _is_believed(self, peer: str) -> bool:
        if (address := ip_of(peer)) is None:
            return False
        plain = getattr(address, "ipv4_mapped", None) or address
        return plain.is_loopback or any(plain in network for network in self._trusted)
