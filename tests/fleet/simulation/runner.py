"""A runner without processes. It belongs to the simulator, so it outlives its node's agent and control process."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from math import inf
from typing import Final, Literal

from loggos.fleet.agent.check_failures import CheckFailure
from loggos.fleet.agent.probes import Check
from loggos.fleet.runner.interface import (
    Ending,
    LastExit,
    Launch,
    LogChunk,
    Phase,
    RunnerStatus,
    RunnerUnavailableError,
    TaskStatus,
    Usage,
    VolumeUsage,
)
from loggos.sim.environment.hosts import SimHost
from tests.fleet.agent.failures import NOT_LISTENING, TIMEOUT, bad_status

CALL_TIMEOUT_S: Final = 8.0
LATENCY_S: Final = (0.0002, 0.003)
BACKOFF_S: Final = 0.2
# The first word of a command says what it does.
SERVE, WORK, CRASH, STAY_UNREADY, MISSING = "serve", "work", "crash", "stay-unready", "missing"
MIGRATE, MIGRATE_SLOWLY, FAIL_MIGRATION = "migrate", "migrate-slowly", "fail-migration"
CRASH_LATER, RETURN_500, FINISH_JOBS = "crash-later", "return-500", "finish-jobs"
MIGRATING_S: Final = {MIGRATE: (0.05, 1.0), MIGRATE_SLOWLY: (3.0, 10.0), FAIL_MIGRATION: (0.05, 3.0)}
CRASHING_S: Final = (1.2, 2.5)
SECRET, WRONG = "TOKEN", "wrong"  # a variable, and the start of the values with which a worker crashes


@dataclass(eq=False)
class Process:
    """A task on a host. `listens_s` is when the present start of its command opens its port."""

    node: int
    launch: Launch
    status: TaskStatus
    deadline_ms: int = 0
    listens_s: float = inf
    ending: Ending | None = None  # set by SIGTERM
    is_unready: bool = False  # it fails its checks, but serves its pages
    is_hung: bool = False  # it accepts connections, and answers nothing

    @property
    def is_alive(self) -> bool:
        return self.status.phase != "ended"

    @property
    def secret(self) -> str:
        return self.launch.environment.get(SECRET, "")

    @property
    def program(self) -> str:
        program = self.launch.command[0]
        return CRASH_LATER if program == FINISH_JOBS and self.secret.startswith(WRONG) else program


class FakeRunner:
    """Implements `Runner`. `observe` gets a process's steps: "started", "executed", "signalled" by the agent, "exited"."""

    def __init__(self, node: int, host: SimHost, observe: Callable[[str, Process], None]) -> None:
        self._node = node
        self._host = host
        self._env = host.env
        self._draws = host.env.rng(f"runner {node}")
        self._observe = observe
        self._version = 1
        self._last_pid = 0
        self._polls: list[asyncio.Future[None]] = []
        self._backlog: list[Callable[[], None]] | None = None  # the calls that wait while it hangs
        self.is_stopping = False
        self.is_disk_full = False
        self.processes: dict[int, Process] = {}
        # What tasks have written to each volume. It has no lock, so that the seeds test the log's rules alone.
        self.disk: dict[str, list[int]] = {}
        self._unmounted: dict[str, list[int]] = {}

    def alive(self) -> list[Process]:
        return [process for process in self.processes.values() if process.is_alive]

    def serving(self, port: int) -> Process | None:
        """Return the process that answers at a port."""
        now_s = self._env.loop.time()
        return next((each for each in self.alive() if each.status.port == port and each.listens_s <= now_s), None)

    # --- Runner and Probe -------------------------------------------------------------------------------------------------------

    def now_ms(self) -> int:
        return int(self._host.clock.monotonic() * 1000)

    async def status(self, after: int = 0, wait_ms: int = 0) -> RunnerStatus:
        if wait_ms and after == self._version:
            self._polls.append(self._env.loop.create_future())
            await asyncio.wait(self._polls[-1:], timeout=wait_ms / 1000)
        return await self._call(lambda: None)

    async def start(self, launch: Launch) -> None:
        await self._call(lambda: self._start(launch))
        if self.is_stopping and launch.task not in self.processes:
            raise RunnerUnavailableError("it is shutting down")

    async def renew(self, deadlines_ms: Mapping[int, int]) -> None:
        await self._call(lambda: self._renew(deadlines_ms))

    async def stop(self, task: int) -> None:
        await self._call(lambda: self._stop(task))

    async def forget(self, task: int) -> None:
        await self._call(lambda: self._forget(task))

    async def usage(self) -> Sequence[Usage]:
        return []

    async def read_log(self, task: int, stream: Literal["stdout", "stderr"], offset: int, size_max: int) -> LogChunk:
        return LogChunk(0, b"", 0)

    async def create_volume(self, key: str) -> None:
        if self.is_disk_full:
            raise RunnerUnavailableError("no space left on device")
        await self._call(lambda: self.disk.update({key: self.disk.get(key, [])}))

    async def delete_volume(self, key: str) -> bool:
        def delete() -> None:
            if all(mount.key != key for each in self.alive() for mount in each.launch.volumes):
                self.disk.pop(key, None)
                self._unmounted.pop(key, None)

        await self._call(delete)
        return key not in self.disk

    async def volumes(self) -> Sequence[VolumeUsage]:
        return []

    async def failure(self, port: int, check: Check) -> CheckFailure | None:
        if (process := self.serving(port)) is None:
            return NOT_LISTENING
        deadline_s = self._env.loop.time() + check.timeout_s
        while process.is_hung:
            if self._env.loop.time() >= deadline_s:
                return TIMEOUT
            await asyncio.sleep(0.5)
        if process.is_unready and check.expects == "success":
            return bad_status(503, check.target)
        return bad_status(500) if process.program == RETURN_500 and check.expects == "page" else None

    async def _call(self, effect: Callable[[], None]) -> RunnerStatus:
        """A call takes effect even if its caller has died or given up meanwhile."""
        reply: asyncio.Future[RunnerStatus] = self._env.loop.create_future()

        def arrive() -> None:
            if self._backlog is not None:
                self._backlog.append(arrive)
                return
            effect()
            tasks = tuple(each.status for each in self.processes.values())
            reply.set_result(RunnerStatus(self._version, "polling", tasks, is_stopping=self.is_stopping))

        self._later(self._draws.uniform(*LATENCY_S), arrive)
        await asyncio.wait([reply], timeout=CALL_TIMEOUT_S)
        if not reply.done():
            raise RunnerUnavailableError("the runner does not answer")
        return reply.result()

    # --- faults -----------------------------------------------------------------------------------------------------------------

    def shut_down(self) -> None:
        """Refuse starts, as after SIGTERM. `crash` stands for its exit."""
        self.is_stopping = True
        self._changed()

    def hang(self) -> None:
        """Answer no call until `resume`. Tasks run on, and their deadlines hold (F6)."""
        self._backlog = self._backlog or []

    def resume(self) -> None:
        backlog, self._backlog = self._backlog or [], None
        for call in backlog:
            call()

    def crash(self, *, loses_files: bool = False) -> None:
        """Lose all tasks and waiting calls. The next runner knows the tasks from their files, unless a power cut took those."""
        self._backlog = None
        self.is_stopping = False
        for process in self.alive():
            self._end(process, "lost")
        if loses_files:
            self.processes.clear()
        self._changed()

    def unmount(self) -> None:
        self._unmounted |= {key: self.disk.pop(key) for key in list(self.disk) if self.disk[key]}

    def mount(self) -> None:
        self.disk |= self._unmounted
        self._unmounted = {}

    def fail(self, process: Process) -> None:
        """Let a task's command exit with an error."""
        self._exit(process, process.status.pid, 1)

    def kill_worker(self, process: Process) -> None:
        """Kill a child of a task's command at the memory limit. The command runs on."""
        process.status = replace(process.status, oom_kills=process.status.oom_kills + 1)
        self._changed()

    # --- tasks ------------------------------------------------------------------------------------------------------------------

    def _start(self, launch: Launch) -> None:
        if launch.task in self.processes or self.is_stopping:
            return
        port = 0 if launch.port is None else launch.port or 12_000 + launch.task
        is_taken = port != 0 and any(each.status.port == port for each in self.alive())
        status = TaskStatus(launch.task, "preparing", port=port)
        process = self.processes[launch.task] = Process(self._node, launch, status, launch.deadline_ms)
        self._observe("started", process)
        lacks_volume = any(mount.key not in self.disk for mount in launch.volumes)
        if is_taken or lacks_volume or self.is_disk_full or launch.command[0] == MISSING:
            self._end(process, "not_started")
            return
        self._changed()
        self._later(self._draws.uniform(0.01, 0.2), self._execute, process)
        if launch.deadline_ms:
            self._watch_deadline(process)

    def _execute(self, process: Process) -> None:
        if process.status.phase not in ("preparing", "backoff"):
            return
        self._last_pid += 1
        restarts = process.status.restarts + (process.status.phase == "backoff")
        process.status = replace(process.status, phase="running", pid=self._last_pid, restarts=restarts)
        self._changed()
        self._observe("executed", process)
        program = process.program
        if program in (SERVE, CRASH_LATER, RETURN_500, FINISH_JOBS):
            process.listens_s = self._env.loop.time() + self._draws.uniform(0, 0.3)
        if program == CRASH_LATER:
            self._later(self._draws.uniform(*CRASHING_S), self._exit, process, self._last_pid, 1)
        elif program in MIGRATING_S:
            code = int(program == FAIL_MIGRATION)
            self._later(self._draws.uniform(*MIGRATING_S[program]), self._exit, process, self._last_pid, code)
        elif program == WORK:
            self._later(self._draws.uniform(0.2, 5), self._exit, process, self._last_pid, int(self._draws.chance(0.1)))
        elif program == CRASH:
            self._later(0.05, self.fail, process)

    def _exit(self, process: Process, pid: int, code: int) -> None:
        if process.status.phase != "running" or process.status.pid != pid:
            return
        if process.launch.restarts:
            self._enter(process, "backoff", LastExit("exited", code))
            self._later(BACKOFF_S * 2**process.status.restarts, self._execute, process)
        else:
            self._end(process, "exited", code)

    def _renew(self, deadlines_ms: Mapping[int, int]) -> None:
        for process in self.alive():
            if process.deadline_ms and process.ending != "lease_expired":
                process.deadline_ms = max(process.deadline_ms, deadlines_ms.get(process.launch.task, 0))

    def _watch_deadline(self, process: Process) -> None:
        left_ms = process.deadline_ms - self.now_ms()
        warning_ms = process.launch.warning_ms
        if left_ms <= 0:
            self._end(process, process.ending or "lease_expired")
        elif process.is_alive:
            if left_ms <= warning_ms:
                self._terminate(process, "lease_expired")
            wait_ms = left_ms - warning_ms if left_ms > warning_ms else left_ms
            self._later(wait_ms / 1000 / self._host.clock.rate, self._watch_deadline, process)

    def _stop(self, task: int) -> None:
        process = self.processes.get(task)
        if process is None:
            ended = TaskStatus(task, "ended", exit=LastExit("stopped"))
            self.processes[task] = Process(self._node, Launch(task, "", (), 0, 0, 0, 0), ended)
            self._changed()
        elif process.is_alive and process.ending is None:
            self._observe("signalled", process)
            self._terminate(process, "stopped")

    def _terminate(self, process: Process, ending: Ending) -> None:
        """Send SIGTERM. Some processes ignore it, and live until SIGKILL."""
        if process.is_alive and process.ending is None:
            process.ending = ending
            self._enter(process, "stopping", process.status.exit)
            is_slow = self._draws.chance(0.7 if process.program == FINISH_JOBS else 0.3)
            after_s = process.launch.stop_ms / 1000 if is_slow else self._draws.uniform(0.001, 0.1)
            self._later(after_s, self._end, process, ending)

    def _end(self, process: Process, ending: Ending, code: int = 0) -> None:
        if process.is_alive:
            self._enter(process, "ended", LastExit(ending, code))
            self._observe("exited", process)

    def _forget(self, task: int) -> None:
        if task in self.processes and not self.processes[task].is_alive:
            del self.processes[task]
            self._changed()

    def _enter(self, process: Process, phase: Phase, last_exit: LastExit | None) -> None:
        process.listens_s = inf
        process.status = replace(process.status, phase=phase, exit=last_exit)
        self._changed()

    def _changed(self) -> None:
        self._version += 1
        polls, self._polls = self._polls, []
        for poll in polls:
            poll.set_result(None)

    def _later(self, after_s: float, callback: Callable[..., None], *arguments: object) -> None:
        self._env.loop.call_later(after_s, callback, *arguments, context=self._env.context)
