"""Signs users in, and finds the session that belongs to a browser's token (S10, S12)."""

from __future__ import annotations

import secrets
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from loggos.security.profile import Profile
from loggos.ui.cache import ReadCache
from loggos.ui.clients import Clients


class Session(NamedTuple):
    """One user's connections and recent reads. `user` is empty on a cluster without users."""

    user: str
    clients: Clients
    cache: ReadCache


class Sessions:
    """The sessions of one console. `ca` holds the certificates of a secured cluster, and is empty for one without users."""

    def __init__(self, hosts: str, consoles: tuple[str, ...], ca: str = "") -> None:
        self._hosts = hosts
        self._consoles = consoles
        self._ca = ca
        self._threads = ThreadPoolExecutor(32)
        self._by_token = {} if ca else {"": Session("", Clients(hosts, consoles, None), ReadCache(self._threads))}

    def sign_in(self, user: str, secret: str) -> str:
        """Return a token if the cluster accepts the user."""
        clients = Clients(
            self._hosts, self._consoles, Profile(tuple(self._hosts.split(",")), self._consoles, user, secret, self._ca)
        )
        clients.admin.call("security/listeners")
        token = secrets.token_urlsafe()
        self._by_token[token] = Session(user, clients, ReadCache(self._threads))
        return token

    def find(self, token: str) -> Session | None:
        """Return the session of a token."""
        return self._by_token.get(token if self._ca else "")

    def close(self) -> None:
        """End all sessions."""
        for session in self._by_token.values():
            session.clients.close()
