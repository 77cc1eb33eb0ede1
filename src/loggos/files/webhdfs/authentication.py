"""Identifies the caller of a request, like Hadoop's simple authentication.

The parameter `user.name` is trusted only from loopback and from the networks that the configuration lists. A request without it
runs as dr.who, as in Hadoop.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from loggos.files.claimed_users import USER_NAME, ClaimedUsers
from loggos.files.commands import Caller
from loggos.files.context import FilesConfig
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.webhdfs.call import outside_domain

ANONYMOUS_USER: Final = "dr.who"


class Authenticator:
    """Determines a request's user and groups from the client's address and the parameters `user.name` and `doas`.

    The results are cached.
    """

    def __init__(self, section: FilesConfig, superuser: str) -> None:
        self._users = ClaimedUsers(section, superuser)
        self.authenticate = lru_cache(1024)(self._authenticate)

    def _authenticate(self, peer: str, user: str, doas: str) -> Caller:
        """Return the user and groups as which a request from the address `peer` runs.

        Raises FilesError if a name is invalid, the address is not trusted, or `user` may not impersonate `doas`.
        """
        for parameter, name in (("user.name", user), ("doas", doas)):
            if name and not self._users.is_valid(name):
                raise outside_domain(parameter, name, USER_NAME.pattern)
        if user not in ("", ANONYMOUS_USER) and not self._users.is_trusted(peer):
            advice = f"leave it out to be {ANONYMOUS_USER}, or add the client's network to `trusted` under [files]"
            raise FilesError(
                ErrorKind.SECURITY, f"user.name is trusted on loopback only, and this request is from {peer}: {advice}"
            )
        caller = self._users.caller(user or ANONYMOUS_USER, peer)
        if doas not in ("", caller.user) and not caller.is_super:
            raise FilesError(ErrorKind.IMPERSONATION, f"User: {caller.user} is not allowed to impersonate {doas}")
        return self._users.caller(doas, peer) if doas else caller
