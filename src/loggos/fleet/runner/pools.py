"""Keeps a PgBouncer running for each database with a pooled address that the node's tasks use (docs/decisions/pools.md).

The runner owns the listener, and passes it on as systemd does, so connections wait while PgBouncer restarts. PgBouncer is a
client of the database's stable address. It runs below the tasks' cgroup, where the kernel connects it straight to the primary.
"""

from __future__ import annotations

import os
import re
import resource
import signal
import socket
from collections.abc import Collection, Container
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NoReturn

from loggos.base.niceness import weigh_session
from loggos.fleet.runner import kernel, privileges
from loggos.fleet.runner.accounts import Account, Accounts, unprivileged_account
from loggos.fleet.runner.cgroups import CgroupV2
from loggos.fleet.runner.kernel import now_ms
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.listeners import Listeners, warn
from loggos.fleet.runner.pool_settings import SETTINGS_FILE, PoolSettings, pool_files
from loggos.fleet.runner.processes import read_proc
from loggos.fleet.runner.trees import remove_tree

RESTART_MS: Final = 1_000  # the least time between two starts
TRY_AGAIN_MS: Final = 50  # for a reload, while PgBouncer is starting
_PASSED_DESCRIPTOR: Final = 3  # sd_listen_fds(3)


@dataclass(slots=True)
class _Pool:
    settings: PoolSettings
    stable_port: int
    listener: socket.socket
    folder: Path
    cgroup: CgroupV2 | None
    is_draining: bool = False
    pid: int = 0  # until it has been waited for
    start_at_ms: int = 0
    loaded: dict[str, str] | None = None  # the files that the process has

    def kill(self) -> None:
        if self.pid:
            os.kill(self.pid, signal.SIGKILL)


class Pools:
    """The pools of one runner, by database. `advance` must be called by `due_ms`, unless that is 0.

    `live` has the ids of the tasks that have not ended, and `tasks` is their cgroup.
    """

    def __init__(
        self, layout: Layout, listeners: Listeners, accounts: Accounts | None, tasks: CgroupV2 | None, live: Container[int]
    ) -> None:
        self.due_ms = 0
        self._layout = layout
        self._listeners = listeners
        self._accounts = accounts
        self._tasks_cgroup = tasks
        self._live = live
        self._pools: dict[str, _Pool] = {}
        self._ending: dict[int, _Pool] = {}  # by the pid that has been killed
        remove_tree(layout.pools)

    @property
    def pids(self) -> set[int]:
        """The processes that have not been waited for."""
        return {pool.pid for pool in self._pools.values() if pool.pid} | self._ending.keys()

    @property
    def accounts(self) -> set[str]:
        """The accounts under which the pools run."""
        return {pool.settings["account"] for pool in (*self._pools.values(), *self._ending.values())}

    def update(self, wanted: dict[str, PoolSettings], stable_ports: dict[str, int]) -> dict[str, int]:
        """Run these pools, and return the ports of all. Another one ends with the last task that was given its address."""
        for name, pool in list(self._pools.items()):
            is_in_use = name in stable_ports and any(task in self._live for task in pool.settings["clients"])
            if name not in wanted and not is_in_use:
                self._end(self._pools.pop(name))
        for name, settings in wanted.items():
            if name not in self._pools:
                listener = self._listeners.open(name, settings["port"])
                label = f"pool-{listener.getsockname()[1]}"
                cgroup = self._tasks_cgroup and self._tasks_cgroup.child(label)
                self._pools[name] = _Pool(settings, stable_ports[name], listener, self._layout.pools / label, cgroup)
            pool = self._pools[name]
            # A client stays signed in when its password changes, and would get to use the next one.
            if any(pool.settings["passwords"].get(user, given) != given for user, given in settings["passwords"].items()):
                pool.kill()
            pool.settings = settings
        self._supervise()
        return {name: pool.listener.getsockname()[1] for name, pool in self._pools.items()}

    def set_draining(self, name: str, is_draining: bool) -> None:
        """Have a pool, if there is one, give up its connections to a primary that is about to stop, or keep them again."""
        if name in self._pools and self._pools[name].is_draining != is_draining:
            self._pools[name].is_draining = is_draining
            self._supervise()

    def restart(self, name: str) -> None:
        """Replace a pool's process, which closes all of its connections."""
        if name in self._pools:
            self._pools[name].kill()

    def on_exits(self, pids: Collection[int]) -> None:
        """Record that these processes have been waited for."""
        for pid in self._ending.keys() & pids:
            _clear(self._ending.pop(pid))
        for name, pool in self._pools.items():
            if pool.pid in pids:
                warn(f"the PgBouncer of {name} has ended, and is started again")
                pool.pid = 0
                self.due_ms = now_ms()

    def advance(self) -> None:
        """Start or reload the processes, if that is due."""
        if 0 < self.due_ms <= now_ms():
            self._supervise()

    def _supervise(self) -> None:
        due_ms = []
        for name, pool in self._pools.items():
            files = pool_files(pool.settings, pool.stable_port, is_draining=pool.is_draining)
            try:
                if not pool.pid and pool.start_at_ms <= now_ms():
                    pool.start_at_ms = now_ms() + RESTART_MS
                    self._start(pool, files)
                elif pool.pid and files != pool.loaded and _handles_reloads(pool.pid):
                    _write(pool, files, self._account_of(pool))
                    os.kill(pool.pid, signal.SIGHUP)
            except OSError as error:
                warn(f"cannot run the PgBouncer of {name}: {error}")
                due_ms.append(now_ms() + RESTART_MS)
                continue
            if not pool.pid:
                due_ms.append(pool.start_at_ms)
            elif files != pool.loaded:
                due_ms.append(now_ms() + TRY_AGAIN_MS)
        self.due_ms = min(due_ms, default=0)

    def _account_of(self, pool: _Pool) -> Account | None:
        if self._accounts is not None:
            return self._accounts.get(pool.settings["account"])
        return unprivileged_account(self._layout) if os.geteuid() == 0 else None

    def _start(self, pool: _Pool, files: dict[str, str]) -> None:
        account = self._account_of(pool)
        _write(pool, files, account)
        if pool.cgroup is not None:
            pool.cgroup.create()
        pool.pid = kernel.fork_with_signals_blocked()
        if pool.pid == 0:
            _become_pgbouncer(pool, account)

    def _end(self, pool: _Pool) -> None:
        pool.kill()
        self._listeners.close(pool.listener)
        if pool.pid:
            self._ending[pool.pid] = pool
        else:
            _clear(pool)


def _handles_reloads(pid: int) -> bool:
    """Return whether a process has a handler for SIGHUP. PgBouncer installs it only after it has read its files."""
    caught = re.search(rb"SigCgt:\s*(\w+)", read_proc(f"/proc/{pid}/status"))
    return caught is not None and bool(int(caught[1], 16) >> (signal.SIGHUP - 1) & 1)


def _write(pool: _Pool, files: dict[str, str], account: Account | None) -> None:
    """Replace the files that have changed. The account can read them, and cannot change the folder."""
    pool.folder.parent.mkdir(mode=0o700, exist_ok=True)
    pool.folder.mkdir(exist_ok=True)
    pool.folder.chmod(0o711)
    for name, text in files.items():
        if text != (pool.loaded or {}).get(name):
            partial = pool.folder / ".partial"
            partial.write_text(text)
            partial.chmod(0o600)
            if account is not None:
                os.chown(partial, account.id, account.id)
            partial.rename(pool.folder / name)
    pool.loaded = files


def _clear(pool: _Pool) -> None:
    remove_tree(pool.folder)
    if pool.cgroup is not None:
        pool.cgroup.remove()


def _become_pgbouncer(pool: _Pool, account: Account | None) -> NoReturn:
    try:
        os.setsid()
        weigh_session()
        signal.set_wakeup_fd(-1)
        for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP:
            signal.signal(number, signal.SIG_IGN)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        os.chdir(pool.folder)  # which the account cannot reach by its path
        if pool.cgroup is not None:
            pool.cgroup.enter()
        os.dup2(pool.listener.fileno(), _PASSED_DESCRIPTOR)
        _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
        with suppress(ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
        if account is not None:
            privileges.become_user(account)
        kernel.prctl(kernel.PR_SET_PDEATHSIG, signal.SIGKILL)
        program = pool.settings["program"]
        os.execve(program, [program, SETTINGS_FILE], {"LISTEN_PID": str(os.getpid()), "LISTEN_FDS": "1"})
    except OSError as error:
        warn(f"cannot start PgBouncer: {error}")
    finally:
        os._exit(1)
