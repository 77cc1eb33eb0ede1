"""Turns the relay's leases into routes. The relay has no privileges, so it only chooses among the agent's targets.

A *route* makes the kernel connect tasks straight to one replica of a service, and not to the relay's stable port. The agent says
which replicas are allowed. The relay checks which of them is the primary, and *leases* the route to it for a short time.
"""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import cache, cached_property
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final, NamedTuple

from loggos.fleet.runner.direct.redirector import Redirector, Route
from loggos.fleet.runner.kernel import now_ms
from loggos.fleet.runner.protocol import Message

LEASE_MS_MAX: Final = 10_000
RESET_AGAIN_MS: Final = 1_000  # for a connect(2) that had read the lease, but was not listed yet, and after an error


class _Path(NamedTuple):
    """An allowed route, before it has a tag."""

    stable_port: int
    host: str
    port: int


class _Current(NamedTuple):
    task: int
    route: Route


class _Withdrawn(NamedTuple):
    reset_ms: int  # when its connections are reset again
    route: Route


class Routes:
    """The routes of the tasks in `cgroup`. `advance` must be called by `due_ms`, unless that is 0."""

    def __init__(self, cgroup: Path | None, warn: Callable[[str], None]) -> None:
        self._cgroup = cgroup
        self._warn_once = cache(warn)
        self._allowed: dict[str, dict[int, _Path]] = {}  # by service and task
        self._current: dict[str, _Current] = {}  # by service
        self._withdrawn: deque[_Withdrawn] = deque()
        self._tags = itertools.count(1)

    @cached_property
    def _redirector(self) -> Redirector | None:
        reason = "the runner is not root, or its tasks have no cgroup of version 2"
        if self._cgroup is not None:
            try:
                return Redirector(self._cgroup)
            except OSError as error:
                reason = str(error)
        self._warn_once(f"connections to databases go through the relay, which is slower: {reason}")
        return None

    @property
    def due_ms(self) -> int:
        """The time of the next reset, or 0."""
        return self._withdrawn[0].reset_ms if self._withdrawn else 0

    @property
    def services(self) -> set[str]:
        """The services for which the relay should grant leases."""
        return set(self._allowed)

    def allow(self, services: Mapping[str, tuple[int, Sequence[Message]]]) -> None:
        """Set the stable ports and the targets that may have routes, and withdraw all other routes."""
        self._allowed = {}
        for name, (stable_port, targets) in services.items():
            for target in targets if self._redirector else ():
                try:
                    host = str(IPv4Address(target["host"]))
                except ValueError:  # resolving a name could block
                    self._warn_once(f"connections to {target['host']} go through the relay, since that is no IPv4 address")
                else:
                    self._allowed.setdefault(name, {})[target["task"]] = _Path(stable_port, host, int(target["ports"][""]))
        for name, (task, route) in list(self._current.items()):
            if self._allowed.get(name, {}).get(task) != _Path(route.stable_port, route.host, route.port):
                self._withdraw(name)

    def lease(self, service: str, task: int, until_ms: int) -> None:
        """Lead a service's connections to a task, if that is allowed, and reset those to any other task."""
        if service in self._current and self._current[service].task != task:
            self._withdraw(service)
        path = self._allowed.get(service, {}).get(task)
        if not path or not self._redirector:
            return
        if service not in self._current:
            self._current[service] = _Current(task, Route(*path, tag=next(self._tags)))
        latest_ms = now_ms() + LEASE_MS_MAX
        self._attempt(self._redirector.lease, self._current[service].route, min(max(until_ms, 0), latest_ms))

    def withdraw_all(self) -> None:
        """End all leases, and reset all direct connections."""
        for service in list(self._current):
            self._withdraw(service)

    def advance(self) -> None:
        """Repeat a reset, if that is due."""
        if 0 < self.due_ms <= now_ms() and self._redirector:
            _, route = self._withdrawn.popleft()
            if not self._attempt(self._redirector.reset, route):
                self._withdrawn.append(_Withdrawn(now_ms() + RESET_AGAIN_MS, route))

    def _withdraw(self, service: str) -> None:
        assert self._redirector is not None
        _, route = self._current.pop(service)
        self._attempt(self._redirector.withdraw, route)  # first, because a client that is reset reconnects at once
        self._attempt(self._redirector.reset, route)
        self._withdrawn.append(_Withdrawn(now_ms() + RESET_AGAIN_MS, route))

    def _attempt(self, action: Callable[..., None], route: Route, *arguments: int) -> bool:
        try:
            action(route, *arguments)
        except OSError as error:
            self._warn_once(f"cannot change the direct connections to {route.host}:{route.port}: {error}")
            return False
        return True
