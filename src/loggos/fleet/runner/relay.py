"""Keeps a node's relay (fleet/relay) running while any service's address is needed.

The runner owns the listeners. So a port stays the same for as long as any task knows it, and connections wait in its backlog
while the relay restarts. Each message to the relay is a line with a `service`, its `targets`, and the names of its `ports`,
whose listeners are attached. If the service is `direct` or `pooled`, the relay sends leases back: the `service`, the primary's
`task` or 0, `until_ms`, and whether it `is_holding` new connections for a planned stop.
"""

from __future__ import annotations

import os
import selectors
import signal
import socket
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

from loggos.base.hangs import CHECKS, HeartbeatPipe
from loggos.base.niceness import weigh_session
from loggos.fleet.runner import kernel, privileges
from loggos.fleet.runner.accounts import Account, Accounts
from loggos.fleet.runner.direct.routes import Routes
from loggos.fleet.runner.kernel import now_ms
from loggos.fleet.runner.listeners import Listeners, warn
from loggos.fleet.runner.names import map_aliases
from loggos.fleet.runner.pool_settings import POOL_PORT
from loggos.fleet.runner.pools import Pools
from loggos.fleet.runner.protocol import Message, encode, take_messages
from loggos.fleet.runner.settings import RELAY_ACCOUNT

RESTART_MS: Final = 1_000  # the least time between two starts
SEND_AGAIN_MS: Final = 50
LEASE_BYTES_MAX: Final = 4_096  # of one line from the relay


class RelayProcess:
    """The relay of one runner. `advance` must be called by `due_ms`, unless that is 0."""

    def __init__(
        self,
        listeners: Listeners,
        accounts: Accounts | None,
        hang_ms: int,
        tasks_cgroup: Path | None,
        pools: Pools,
        selector: selectors.BaseSelector,
    ) -> None:
        self.pid = 0  # until it has been waited for
        self.due_ms = 0
        self._ports = listeners
        self._accounts = accounts
        self._hang_ms = hang_ms
        self._listeners: dict[str, dict[str, socket.socket]] = {}  # by service and the port's name
        self._targets: dict[str, object] = {}
        self._unsent: set[str] = set()  # the services whose state the relay lacks
        self._rest = b""  # of a message that did not fit into the socket
        self._start_at_ms = 0
        self._selector = selector
        self._received = bytearray()
        if tasks_cgroup is not None:
            map_aliases(tasks_cgroup)
        self._routes = Routes(tasks_cgroup, warn)
        self._pools = pools
        self._pooled: set[str] = set()

    def update(self, services: Mapping[str, Message]) -> dict[str, dict[str, int]]:
        """Serve exactly these services, and return their ports.

        Each has `targets`, the `ports` that it prefers or 0s, and perhaps the settings of a `pool`.
        """
        self.due_ms = now_ms()
        for name in self._listeners.keys() - services.keys():
            self._unsent.add(name)
            self._targets.pop(name, None)
            for listener in self._listeners.pop(name).values():
                self._ports.close(listener)
        for name, service in services.items():
            listeners = self._listeners.setdefault(name, {})
            missing = service["ports"].keys() - listeners.keys()
            if missing or service["targets"] != self._targets.get(name):
                self._targets[name] = service["targets"]
                self._unsent.add(name)
            for port in missing:
                listeners[port] = self._ports.open(name, int(service["ports"][port]))
        ports = {name: {port: each.getsockname()[1] for port, each in own.items()} for name, own in self._listeners.items()}
        were_direct = self._routes.services
        self._routes.allow({name: (ports[name][""], each["targets"]) for name, each in services.items() if each.get("direct")})
        self._unsent |= were_direct ^ self._routes.services
        wanted = {name: each["pool"] for name, each in services.items() if "pool" in each}
        pool_ports = self._pools.update(wanted, {name: own[""] for name, own in ports.items()})
        self._unsent |= self._pooled ^ pool_ports.keys()
        self._pooled = set(pool_ports)
        for name, port in pool_ports.items():
            ports[name][POOL_PORT] = port
        return ports

    def advance(self) -> None:
        """Start, update, check or end the relay, if that is due."""
        if 0 < self.due_ms <= now_ms():
            self._routes.advance()
            self._supervise()
            self.due_ms = min(filter(None, (self.due_ms, self._routes.due_ms)), default=0)

    def _supervise(self) -> None:
        if self._listeners and not self.pid and self._start_at_ms <= now_ms():
            self._start_at_ms = now_ms() + RESTART_MS
            try:
                self._start()
            except OSError as error:
                warn(f"cannot start the relay: {error}")
        if not self.pid:
            self.due_ms = self._start_at_ms if self._listeners else 0
            return
        if not self._listeners or self._heartbeats.is_hung():
            os.kill(self.pid, signal.SIGKILL)
        self.due_ms = now_ms() + (self._hang_ms // CHECKS if self._send() else SEND_AGAIN_MS)

    def on_exit(self) -> None:
        """Record that the relay has been waited for."""
        if self._listeners:
            warn("the relay has died or hung, and is started again")
        self.pid = 0
        self.due_ms = now_ms()
        self._stop_receiving()
        self._control.close()
        self._heartbeats.close()

    def _receive(self) -> None:
        if not self.pid:  # it was waited for in this turn of the loop
            return
        try:
            data = self._control.recv(LEASE_BYTES_MAX)
            self._received += data
            for lease in take_messages(self._received):
                self._routes.lease(lease["service"], int(lease["task"]), int(lease["until_ms"]))
                # This follows the end of the lease, so that the pool's next connections wait in the relay.
                self._pools.set_draining(lease["service"], bool(lease.get("is_holding")))
        except ConnectionResetError:  # it has died with unread messages
            data = b""
        except (OSError, ValueError, KeyError, TypeError, OverflowError, RecursionError) as error:
            warn(f"cannot read the relay's leases: {error}")
            data = b""
        if not data or len(self._received) > LEASE_BYTES_MAX:
            os.kill(self.pid, signal.SIGKILL)
            self._stop_receiving()
        if self._routes.due_ms:
            self.due_ms = min(self.due_ms, self._routes.due_ms)

    def _stop_receiving(self) -> None:
        with suppress(KeyError):
            self._selector.unregister(self._control)
        self._received.clear()
        self._routes.withdraw_all()  # nothing checks their primaries
        for name in self._pooled:
            self._pools.set_draining(name, False)

    def _send(self) -> bool:
        """Send as much as the socket takes, and return whether that was everything."""
        try:
            while self._rest or self._unsent:
                if self._rest:
                    self._rest = self._rest[self._control.send(self._rest) :]
                    continue
                name = next(iter(self._unsent))
                listeners = self._listeners.get(name, {})
                state = {"service": name, "ports": list(listeners), "targets": self._targets.get(name, ())}
                line = encode({**state, "direct": name in self._routes.services, "pooled": name in self._pooled})
                sent = socket.send_fds(self._control, [line], [each.fileno() for each in listeners.values()]) if listeners else 0
                self._rest = line[sent:]
                self._unsent.remove(name)
        except OSError:
            return False
        return True

    def _start(self) -> None:
        account = self._accounts.get(RELAY_ACCOUNT) if self._accounts else None
        self._control, theirs = socket.socketpair()
        self._control.setblocking(False)
        with theirs:
            self._heartbeats = HeartbeatPipe(self._hang_ms / 1000)
            try:
                self.pid = kernel.fork_with_signals_blocked()
            except OSError:
                self._heartbeats.close()
                raise
            if self.pid == 0:
                self._exec(theirs, account)
        self._heartbeats.watch(self.pid)
        self._selector.register(self._control, selectors.EVENT_READ, self._receive)
        self._unsent = set(self._listeners)
        self._rest = b""

    def _exec(self, control: socket.socket, account: Account | None) -> NoReturn:
        try:
            os.setsid()
            weigh_session()
            for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP:  # it must outlast the tasks at a shutdown
                signal.signal(number, signal.SIG_IGN)
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            os.dup2(control.fileno(), 0)
            os.set_inheritable(self._heartbeats.writer, True)
            if account is not None:
                privileges.become_user(account)
            kernel.prctl(kernel.PR_SET_PDEATHSIG, signal.SIGKILL)
            command = [sys.executable, "-P", "-m", "loggos.fleet.relay"]
            os.execve(sys.executable, command, {**os.environ, **self._heartbeats.variables})
        except OSError as error:
            warn(f"cannot start the relay: {error}")
        finally:
            os._exit(1)
