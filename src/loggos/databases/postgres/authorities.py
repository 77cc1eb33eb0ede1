"""The CAs with which a node's relay verifies the instances of each database, whether PostgreSQL or Redis."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING

from loggos.base.errors import ConfigError
from loggos.databases.postgres.credentials import Credentials
from loggos.fleet.managed.names import SEED_PREFIX
from loggos.fleet.specs.bounds import WORKLOADS_MAX
from loggos.security.sealing import unseal

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent


class Authorities:
    """Derives each database's CA from its seed, a sealed secret of the cluster. A cache saves unsealing a seed again."""

    def __init__(self, agent: Agent, keys: Callable[[], Sequence[bytes]]) -> None:
        self._agent = agent
        self._keys = keys
        self._derived = lru_cache(maxsize=WORKLOADS_MAX)(self._derive)

    def of(self, name: str) -> str:
        """Return a database's CA as PEM, or "" while this node cannot read its seed, which the launches report."""
        secret = SEED_PREFIX + name
        row = self._agent.machine.secrets.get((secret, 1))
        if row is None:
            return ""
        try:
            return self._derived(secret, row.sealed)
        except ConfigError:
            return ""

    def _derive(self, secret: str, sealed: bytes) -> str:
        return Credentials(unseal(secret, sealed, self._keys())).authority()
