"""The interfaces through which a measurement of a service's capacity reaches its node: CPU counters, sessions and HTTP.

The simulator has its own implementations.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

import msgspec


class NodeCpu(msgspec.Struct, frozen=True):
    """A node's counters of CPU time at `at_s` on its own clock. `cores` is 0 if the machine's are unknown."""

    at_s: float
    tasks_ms: dict[int, int]
    busy_s: float = 0.0
    cores: float = 0.0


class Getter(Protocol):
    """Sends GET requests for one path."""

    async def get(self, name: str) -> tuple[int, Mapping[str, str]]:
        """Return the status and the headers of a complete response from "host:port". Raises OSError."""
        ...

    def close(self) -> None:
        """Close the idle connections."""


class Host(Protocol):
    """A node's CPU counters, its network, and the *shims*: the processes that run the command of a session's task."""

    async def cpu(self) -> NodeCpu:
        """Return the counters. Raises RunnerUnavailableError."""
        ...

    async def exchange(self, task: int, request: dict[str, Any]) -> dict[str, Any] | None:
        """Return the answer of a session's shim, or None if it has none in time."""
        ...

    def getter(self, path: str, host: str, headers: Mapping[str, str]) -> Getter:
        """Return a client for a path. An empty `host` stands for the address of the replica."""
        ...
