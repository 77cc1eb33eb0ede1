"""The runner's table of tasks: it forks their shims, follows their reports, and cleans up after a shim or a runner that died.

A task's directory exists from before its first process until it is forgotten, and gets the file `status.json` when the task ends.
So a directory without that file is a task that an earlier runner has lost.
"""

from __future__ import annotations

import gc
import json
import os
import selectors
import signal
import socket
import sys
import time
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from loggos.base.hangs import CHECKS, HangDetector
from loggos.base.niceness import weigh_session
from loggos.base.starvation import StarvationMeter
from loggos.fleet.runner.accounts import Account, Accounts
from loggos.fleet.runner.cgroups import Cgroup, CgroupV2
from loggos.fleet.runner.container_support import container_support
from loggos.fleet.runner.containers import mount_point
from loggos.fleet.runner.folder_sizes import FolderSizes
from loggos.fleet.runner.helpers import FIRST_HELPER, launch_beside
from loggos.fleet.runner.interface import ContainerSupport, Ending, LastExit, Launch, RunnerStatus, TaskStatus, Usage, VolumeMount
from loggos.fleet.runner.isolation.enforcer import Enforcer
from loggos.fleet.runner.isolation.policy import Policy
from loggos.fleet.runner.kernel import IS_LINUX, close_descriptors, fork_with_signals_blocked, now_ms
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.limits import measure, measure_pressure
from loggos.fleet.runner.listeners import Listeners
from loggos.fleet.runner.log_calls import LogCalls
from loggos.fleet.runner.log_store import LogStore
from loggos.fleet.runner.names import HostsFiles
from loggos.fleet.runner.pausing import resume_tasks
from loggos.fleet.runner.pools import Pools
from loggos.fleet.runner.ports import PortPool
from loggos.fleet.runner.processes import Process, descendants, read_process, reap, send_signal
from loggos.fleet.runner.protocol import (
    Message,
    encode,
    launch_from_json,
    log_source_of,
    status_from_json,
    status_to_json,
    take_messages,
)
from loggos.fleet.runner.relay import RelayProcess
from loggos.fleet.runner.sandbox import explain, put_secret, scratch_removal_steps
from loggos.fleet.runner.set_aside import WAIVER_S, Guard, SetAside, read_guard, write_guard
from loggos.fleet.runner.settings import RunnerSettings
from loggos.fleet.runner.shim import LEASE_EXPIRED, Shim
from loggos.fleet.runner.trees import remove_tree
from loggos.fleet.runner.volumes import Volumes
from loggos.fleet.runner.written_files import Writer, WrittenFiles, read_written

FORGOTTEN_MAX: Final = 500  # batch tasks whose use waits for the next sample
_STATUS_FILE: Final = "status.json"


@dataclass(slots=True)
class _Task:
    status: TaskStatus
    shim: int = 0  # its pid, until it has been waited for
    control: socket.socket | None = None
    received: bytearray = field(default_factory=bytearray)
    cgroup: Cgroup | None = None
    unified: CgroupV2 | None = None  # part of `cgroup`, if it has one
    account: Account | None = None
    name: str = ""
    uses: tuple[str, ...] = ()
    volumes: tuple[VolumeMount, ...] = ()
    launch: Launch | None = None  # kept for the helpers of a task with volumes
    pausable: tuple[Process, ...] = ()  # the shims of the tasks that this helper may pause
    deadline_ms: int = 0
    stop_ms: int = 0
    disk_bytes: int = 0  # its limit, or 0
    cpu_ms: int = 0
    measured: dict[str, int] = field(default_factory=dict)  # the fields of its Usage that its shim has sent
    is_stopped: bool = False
    shutdown_grace_ms: int | None = None  # once a shutdown has stopped it
    detector: HangDetector | None = None  # of its shim
    has_hung: bool = False
    started_ns: int = 0  # the wall time at which its command first ran
    starvation: StarvationMeter = field(default_factory=StarvationMeter)
    cleanup: Iterator[None] | None = None  # the remaining steps after its shim has died
    final: TaskStatus | None = None  # the shim's last report, which is published once the shim has exited


def _destroy_with_build(cgroup: Cgroup) -> bool:
    is_build_gone = cgroup.for_build().destroy()
    return cgroup.destroy() and is_build_gone


def _ports_of(status: TaskStatus) -> list[int]:
    return [port for port in (status.port, *dict(status.ports).values()) if port]


class Supervisor:
    """The tasks of one runner. The shims' sockets are registered with `selector`, each with its handler as data."""

    def __init__(
        self,
        settings: RunnerSettings,
        layout: Layout,
        cgroup: Cgroup | None,
        unified: CgroupV2 | None,
        selector: selectors.BaseSelector,
        shims_lock: int,
    ) -> None:
        self._layout = layout
        self._cgroup = cgroup
        self._unified = unified
        self._hidden = [Path(path).resolve() for path in settings.hidden]
        self._accounts = None if settings.node_uid is None else Accounts(layout, settings.ids, settings.node_uid)
        self._selector = selector
        self._shims_lock = shims_lock
        self._ports = PortPool(range(settings.ports[0], settings.ports[1] + 1))
        self._logs = LogStore(layout)
        self.folder_sizes = FolderSizes(self._logs)
        self._written_files = WrittenFiles()
        self.log_calls = LogCalls(self._logs, lambda number, message: self._send(self._live[number], message))
        self.volumes = Volumes(layout)
        self.set_aside = SetAside(layout)
        self.hosts = HostsFiles(layout)
        tasks_cgroup = unified.path if unified else None
        self.isolation = Enforcer(tasks_cgroup, settings.ports, selector, has_accounts=self._accounts is not None)
        self._tasks: dict[int, _Task] = {}
        self._live: dict[int, _Task] = {}  # those that have not ended
        listeners = Listeners(self._ports, self.isolation)
        self.pools = Pools(layout, listeners, self._accounts, unified, self._live)
        self.relay = RelayProcess(listeners, self._accounts, settings.hang_ms, tasks_cgroup, self.pools, selector)
        self._forgotten: deque[Usage] = deque(maxlen=FORGOTTEN_MAX)
        self.version = time.time_ns() // 1000
        self.is_stopping = False
        self.check_at_ms = 0  # when `check_shims` is due
        self._hang_ms = settings.hang_ms
        self._own_cgroups = ""
        with suppress(OSError):
            self._own_cgroups = Path("/proc/self/cgroup").read_text("utf-8", "replace")
        for name in os.listdir(layout.tasks):
            if name.isdecimal():
                self._recover(int(name))

    @property
    def is_idle(self) -> bool:
        """Whether all tasks have ended."""
        return not self._live

    @property
    def is_empty(self) -> bool:
        """Whether all tasks have been forgotten."""
        return all(number >= FIRST_HELPER for number in self._tasks)

    @property
    def longest_stop_ms(self) -> int:
        """The longest grace of any task that has not ended."""
        return max((task.stop_ms for task in self._live.values()), default=0)

    @property
    def is_clearing(self) -> bool:
        """Whether a task has outlived its shim, or files are being deleted or measured, so that `collect` is due again soon."""
        has_file_work = self.volumes.is_busy or self.set_aside.is_busy or bool(self._accounts and self._accounts.removals)
        return has_file_work or any(not task.shim for task in self._live.values())

    def status(self) -> RunnerStatus:
        """Return all tasks that have not been forgotten."""
        mode = "polling" if self._cgroup is None else self._cgroup.mode
        tasks = tuple(task.status for number, task in self._tasks.items() if number < FIRST_HELPER)
        is_read_only = self._layout.is_read_only()
        status = RunnerStatus(self.version, mode, tasks, self.is_stopping, self._own_cgroups, is_read_only, knows_owners=True)
        return replace(status, open_reason=self.isolation.open_reason)

    def helper_status(self, number: int) -> Message | None:
        """Return the encoded status of a helper, or None if it is unknown."""
        return status_to_json(self._tasks[number].status) if number in self._tasks else None

    def usage(self) -> list[Usage]:
        """Return what each task uses. CPU time never decreases, although polling can miss a process that is just exiting."""
        forgotten = [each for each in self._forgotten if each.task not in self._tasks]
        self._forgotten.clear()
        return [each for each in (*forgotten, *map(self._usage_of, self._tasks.values())) if each.task < FIRST_HELPER]

    def _usage_of(self, task: _Task) -> Usage:
        memory_bytes = 0
        pressure = (0, 0, 0)
        if task.shim:
            with suppress(OSError):  # the shim has not created the cgroup yet, or has removed it
                cpu_ms, memory_bytes = measure(task.shim, task.cgroup)
                task.cpu_ms = max(task.cpu_ms, cpu_ms)
                if task.status.phase != "preparing":  # which is outside the limits
                    pressure = measure_pressure(task.shim, task.cgroup, memory_bytes)
        measured = {"ceiling_bytes": 0, **task.measured} if IS_LINUX else task.measured
        return Usage(task.status.task, task.cpu_ms, memory_bytes, *pressure, task.status.oom_kills, **measured)

    def starved_s(self, number: int) -> float | None:
        """Return for how long a task has been starved of CPU since the first such call, or None if it has no processes."""
        task = self._live.get(number)
        if task is None or not task.shim:
            return None
        return task.starvation.read(process.pid for process in descendants(task.shim))

    def written_files(
        self, number: int, ready_for_s: float, disposable: tuple[str, ...], named_max: int
    ) -> dict[str, list[str]] | None:
        """Continue the search for a task's data outside its volumes, and return any result. Raises OSError."""
        task = self._live.get(number)
        if task is None or not task.shim or not task.started_ns:
            raise OSError(f"task {number} does not run")
        volumes = [path for each in task.volumes for path in (str(self._layout.volume(each.key)), mount_point(each))]
        ready_ns = time.time_ns() - int(ready_for_s * 1e9)
        return self._written_files.advance(
            number, Writer(self._layout.task(number), task.shim, volumes, task.started_ns, ready_ns, disposable, named_max)
        )

    def written_aside(self, key: str, disposable: tuple[str, ...], named_max: int) -> dict[str, list[str]] | None:
        """Do what `written_files` does, for a directory that is set aside."""
        writer = self.set_aside.writer(key)
        return self._written_files.advance(0, replace(writer, disposable=writer.disposable + disposable, named_max=named_max))

    def guard(self, number: int, ready_for_s: float, disposable: tuple[str, ...], is_waived: bool) -> None:
        """Have a task's data set aside when it ends, or with `is_waived` deleted if it ends soon. Raises OSError."""
        task = self._live.get(number)
        if task is None or not task.shim or not task.started_ns or task.final is not None:
            return
        home = self._layout.task(number)
        ready_ns = time.time_ns() - int(ready_for_s * 1e9)
        guard = Guard(number, task.name, task.started_ns, ready_ns, disposable, task.disk_bytes)
        if is_waived:
            write_guard(home, replace(guard, waived_until_ns=time.time_ns() + WAIVER_S * 10**9))
        elif read_guard(home) is None:
            write_guard(home, guard)

    def read_written(self, number: int, path: str, offset: int, size_bytes: int) -> bytes | None:
        """Return a part of a file that `written_files` has named, or None if it does not exist. Raises OSError."""
        task = self._live.get(number)
        if task is None or not task.shim:
            raise OSError(f"task {number} does not run")
        return read_written(self._layout.task(number), task.shim, path, offset, size_bytes)

    def container_support(self) -> ContainerSupport:
        """Return what the containers of this runner can do."""
        return container_support(self._accounts is not None)

    def set_policy(self, policy: Policy | None, issued_ns: int) -> None:
        """Enforce an agent's policy on who may reach whom, or none. Raises OSError."""
        former_reason = self.isolation.open_reason
        self.isolation.set_policy(policy, issued_ns)
        if self.isolation.open_reason != former_reason:
            self.version += 1

    def start(self, values: Message) -> None:
        """Start the task of an encoded launch, unless its id is known. A failure becomes the task's ending.

        Raises OSError, without a record of the task, while another task holds one of its volumes.
        """
        number = int(values["task"])
        if number in self._tasks:
            return
        self._check_free({mount["key"] for mount in values.get("volumes", ()) if not mount["is_shared"]})
        task = self._add(number)
        try:
            self._layout.task(number).mkdir(mode=0o700, exist_ok=True)
            self._logs.open(number, log_source_of(values))
            launch = launch_from_json(values | {"task": number})
            if launch.beside:
                running = self._live.get(launch.beside)
                if running is None or running.launch is None or running.status.phase != "running":
                    raise ValueError("the replica is not running")
                launch = launch_beside(launch, running.launch, running.status.port)
            task.account = self._accounts.get(launch.account) if self._accounts else None
            if launch.port is not None:
                task.status = replace(task.status, port=self._ports.reserve(launch.port))
            for name in launch.ports:
                port = self._ports.reserve(0)
                task.status = replace(task.status, ports=(*task.status.ports, (name, port)))
                launch = replace(launch, environment={**launch.environment, f"PORT_{name.upper()}": str(port)})
            if launch.bundle:
                self.hosts.add(number, int(values.get("beside", 0)), launch.environment.get("LOGGOS_HOST", ""))
            self._fork_shim(task, launch)
        except (OSError, ValueError) as error:
            self._end(task, "not_started", explain(error))
        except (TypeError, KeyError, AttributeError, OverflowError):
            self._end(task, "not_started", "the agent sent a malformed launch")

    def _check_free(self, keys: Collection[str]) -> None:
        for number, task in self._live.items() if keys else ():
            for mount in task.volumes:
                if mount.key in keys and not mount.is_shared:
                    raise OSError(f"the volume {mount.name} is in use by task {number}, until all its processes have exited")

    def delete_volume(self, key: str) -> bool:
        """Delete a volume, or return False if a task uses it. Raises OSError or ValueError."""
        if any(mount.key == key for task in self._live.values() for mount in task.volumes):
            return False
        self.volumes.delete(key)
        return True

    def renew(self, number: int, deadline_ms: int) -> None:
        """Move a task's deadline, if it has one."""
        task = self._live.get(number)
        if task is not None and 0 < task.deadline_ms < deadline_ms:
            task.deadline_ms = deadline_ms
            self._send(task, {"deadline_ms": deadline_ms})

    def put_file(self, number: int, name: str, data: bytes) -> bool:
        """Write one of a task's secrets, and return False if the task has ended. Raises OSError or ValueError."""
        task = self._live.get(number)
        if task is None or not task.shim or task.final is not None:
            return False
        if task.status.phase == "preparing":  # its shim may still be writing the secrets of the launch
            raise OSError(f"task {number} has not started yet")
        put_secret(self._layout, number, name, data)
        if task.launch is not None:
            task.launch = replace(task.launch, files={**task.launch.files, name: data})
        return True

    def stop(self, number: int) -> None:
        """Stop a task, or record an unknown one as ended."""
        if number not in self._tasks:
            self._end(self._add(number), "stopped", "it was stopped before it started")
            return
        task = self._live.get(number)
        if task and not task.is_stopped:
            task.is_stopped = True
            self._send(task, {"stop": "stopped", "detail": "", "grace_ms": sys.maxsize})

    def keep_accounts(self, kept: Collection[str]) -> bool:
        """Remove the accounts of all other applications. Return False if one stays, because it has a task. Raises OSError."""
        if self._accounts is None:
            return True
        in_use = {task.account.cache.name for task in self._live.values() if task.account} | self.pools.accounts
        for name in self._accounts.unwanted({*kept, *in_use}):
            self._accounts.remove(name)
        return not self._accounts.unwanted(kept)

    def announce_stop(self) -> None:
        """Report in the status that the runner is stopping."""
        for number in [number for number in self._live if number >= FIRST_HELPER]:  # no agent hands these over
            self.stop(number)
        self.is_stopping = True
        self.version += 1

    def stop_unused(self, grace_ms: int) -> bool:
        """Stop the tasks that no other task uses within `grace_ms`, and return whether any had yet to get that order.

        They count as lost, since the cluster did not ask for it. Tasks that use each other stop together.
        """
        used = {name for task in self._live.values() for name in task.uses if name != task.name}
        unused = [task for task in self._live.values() if task.name not in used] or self._live.values()
        due = [task for task in unused if task.shutdown_grace_ms != grace_ms]
        for task in due:
            task.shutdown_grace_ms = grace_ms
            self._send(task, {"stop": "lost", "detail": "the runner was shut down", "grace_ms": grace_ms})
        return bool(due)

    def check_shims(self) -> None:
        """If that is due, ask every shim for a sign of life, and kill those that hang. The cluster replaces their tasks."""
        if now_ms() < self.check_at_ms:
            return
        self.check_at_ms = now_ms() + self._hang_ms // CHECKS
        for task in self._live.values():
            if task.shim and task.detector is not None and task.detector.is_hung():
                task.has_hung = True
                os.kill(task.shim, signal.SIGKILL)
            self._send(task, {"ping": True})

    def kill_shims(self) -> None:
        """Kill the shims that `stop_unused` has stopped. Their pids are certain, because they have not been waited for."""
        for task in self._live.values():
            if task.shim and task.shutdown_grace_ms is not None:
                os.kill(task.shim, signal.SIGKILL)

    def forget(self, number: int) -> None:
        """Drop a task if it has ended."""
        if number in self._tasks and number not in self._live:
            usage = self._usage_of(self._tasks.pop(number))
            if usage.run_ms:
                self._forgotten.append(usage)
            if read_guard(self._layout.task(number)) is None:  # Otherwise the next runner tries again to set its data aside.
                remove_tree(self._layout.task(number))
            self.version += 1

    def collect(self) -> None:
        """End the tasks whose shims have exited. If a shim was killed, its processes are killed and waited for first (F7)."""
        if self._accounts is not None:
            self._accounts.continue_removal()
        self.volumes.advance()
        self.set_aside.advance()
        codes, _ = reap()
        self.log_calls.readers.difference_update(codes)
        if self.relay.pid in codes:
            self.relay.on_exit()
        self.pools.on_exits(codes)
        for task in list(self._live.values()):
            if task.shim in codes:
                task.shim = 0
                while task.control is not None and self._on_report(task):
                    pass
                self._disconnect(task)
                if task.final is not None:
                    self._publish_end(task, task.final)
        if not self.is_clearing:
            return
        children = {self.relay.pid, *self.pools.pids, *self.log_calls.readers, *(task.shim for task in self._live.values())}
        orphans = descendants(os.getpid(), excluded=children)
        for process in orphans:
            send_signal(process, signal.SIGKILL)
        for task in [task for task in self._live.values() if not task.shim]:
            is_cgroup_gone = task.cgroup is None or _destroy_with_build(task.cgroup)
            if is_cgroup_gone and not orphans:
                task.cleanup = task.cleanup or self._cleanup_steps(task)
                next(task.cleanup, None)

    def _cleanup_steps(self, task: _Task) -> Iterator[None]:
        """Remove the files of a task without a shim, and end it. In one go, that could outlast the other tasks' leases."""
        has_expired = 0 < task.deadline_ms <= now_ms()
        yield from scratch_removal_steps(self._layout, task.status.task)
        if has_expired:
            self._end(task, "lease_expired", LEASE_EXPIRED)
        else:
            self._end(task, "lost", "its shim hung, and was killed" if task.has_hung else "its shim died")

    def _add(self, number: int) -> _Task:
        task = self._tasks[number] = self._live[number] = _Task(TaskStatus(number, "preparing"))
        self.version += 1
        return task

    def _recover(self, number: int) -> None:
        for _ in scratch_removal_steps(self._layout, number):
            pass
        try:
            self._tasks[number] = _Task(status_from_json(json.loads((self._layout.task(number) / _STATUS_FILE).read_bytes())))
        except (OSError, ValueError, KeyError, TypeError):
            self._end(self._add(number), "lost", "the runner or its host was restarted")

    def _fork_shim(self, task: _Task, launch: Launch) -> None:
        task.cgroup = self._cgroup and self._cgroup.child(f"task-{launch.task}")
        if self._unified is not None:
            task.unified = self._unified.child(f"task-{launch.task}")
            cgroups = [task.unified.path, *([task.unified.for_build().path] if launch.prepare else [])]
            self.isolation.add_task(launch.task, str(launch.name), cgroups, _ports_of(task.status))
        task.deadline_ms = int(launch.deadline_ms)
        task.stop_ms = int(launch.stop_ms)
        task.disk_bytes = int(launch.disk_mib) << 20
        task.name = str(launch.name)
        task.uses = tuple(map(str, launch.uses))
        task.volumes = launch.volumes
        task.launch = launch if launch.volumes else None
        task.pausable = self._shims_with(launch.volumes) if launch.may_pause else ()
        task.control, theirs = socket.socketpair()
        with theirs:
            task.control.setblocking(False)
            self._selector.register(task.control, selectors.EVENT_READ, partial(self._on_report, task))
            task.shim = fork_with_signals_blocked()
            if task.shim == 0:
                self._become_shim(task, launch, theirs)
        task.detector = HangDetector(task.shim, self._hang_ms / 1000)

    def _shims_with(self, volumes: Collection[VolumeMount]) -> tuple[Process, ...]:
        keys = {mount.key for mount in volumes}
        users = [task for task in self._live.values() if task.shim and any(mount.key in keys for mount in task.volumes)]
        return tuple(filter(None, (read_process(task.shim) for task in users)))

    def _become_shim(self, task: _Task, launch: Launch, control: socket.socket) -> NoReturn:
        try:
            gc.freeze()  # keeps the runner's pages shared, and its objects from closing descriptors that the shim has reused
            signal.set_wakeup_fd(-1)
            os.setsid()
            weigh_session()
            close_descriptors(keep=[control.fileno(), self._shims_lock])
            if task.cgroup is None and task.unified is not None:  # Otherwise only the task's own processes enter it.
                task.unified.enter()
            runner = os.getppid()
            hidden = [*self._hidden, *(Path(path).resolve() for path in launch.hidden)]
            unified = task.unified.path if task.unified else None
            Shim(launch, task.status.port, control, self._layout, task.cgroup, hidden, task.account, task.pausable, unified).run()
            if task.cgroup is not None and self._cgroup is not None:
                _destroy_with_build(task.cgroup)
                if os.getppid() != runner:
                    self._cgroup.remove()  # succeeds for the last shim of a runner that has died
        finally:
            if (error := sys.exception()) is not None:
                sys.excepthook(type(error), error, error.__traceback__)
            os._exit(0 if error is None else 1)

    def _send(self, task: _Task, message: Message) -> None:
        if task.control is not None:
            with suppress(OSError):  # the shim has exited, or has not read hundreds of messages; its deadline still holds
                task.control.send(encode(message))

    def _on_report(self, task: _Task) -> bool:
        """Handle what a shim has sent, and return whether there was anything."""
        if task.control is None:
            return False
        try:
            data = task.control.recv(1 << 16)
        except BlockingIOError:
            return False
        except ConnectionError:
            data = b""
        if not data:
            self._disconnect(task)
        elif task.detector is not None:
            task.detector.reset()
        task.received += data
        for message in take_messages(task.received):
            task.measured.update(message.get("measured", {}))
            if "alive" in message:
                continue
            if "cpu_ms" in message:
                task.cpu_ms = max(task.cpu_ms, message["cpu_ms"])
            elif "status" not in message:
                self.log_calls.on_report(task.status.task, message)
            else:
                status = replace(status_from_json(message["status"]), ports=task.status.ports)
                if status.phase == "ended":
                    task.final = status
                    continue
                task.status = status
                if status.phase == "running" and not task.started_ns:
                    task.started_ns = time.time_ns()
                self.version += 1
        return bool(data)

    def _disconnect(self, task: _Task) -> None:
        if task.control is not None:
            self._selector.unregister(task.control)
            task.control.close()
            task.control = None

    def _end(self, task: _Task, ending: Ending, detail: str) -> None:
        last = LastExit(ending, detail=detail, wall_ms=time.time_ns() // 1_000_000)
        self._disconnect(task)
        self._publish_end(task, replace(task.status, phase="ended", pid=0, exit=last))

    def _publish_end(self, task: _Task, status: TaskStatus) -> None:
        task.status = status
        del self._live[status.task]
        resume_tasks(task.pausable)  # in case the helper was killed during a pause
        self.version += 1
        self.hosts.remove(status.task)
        self.isolation.remove_task(status.task, _ports_of(status))
        if task.unified is not None:
            _destroy_with_build(task.unified)
        for port in _ports_of(status):
            self._ports.release(port)
        self._logs.close(status.task)
        with suppress(OSError):  # without the file, a later runner reports the task as lost
            self._layout.task(status.task).mkdir(mode=0o700, exist_ok=True)
            (self._layout.task(status.task) / _STATUS_FILE).write_bytes(encode(status_to_json(status)))
