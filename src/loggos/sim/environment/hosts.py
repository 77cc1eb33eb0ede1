"""`SimEnvironment` and `SimHost`: simulated hosts, with their processes, disks and network, all driven by one seed.

    with SimEnvironment(seed) as env:
        one = env.host("one", "10.0.0.1")
        one.start(main)                      # main(host_env) runs inside the host
        env.run(scenario())                  # the scenario runs outside all hosts

All randomness comes from named streams of the seed. The scenario affects hosts only through `SimHost` and `SimNetwork`. As on a
real node, a task that was started through the environment's spawner and raises stops its process. The error is kept in
`env.failures`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from time import perf_counter as _real_seconds
from types import TracebackType
from typing import Any, Final, NamedTuple

from loggos.base.interfaces import Clock, Disk, Entropy, Environment, Network, ProcessLauncher, Program, ProtocolFactory, Spawner
from loggos.sim.environment.disk import DiskDevice, SimDisk
from loggos.sim.environment.incarnation import HostClock, ProcessIncarnation, current_incarnation, environment_context
from loggos.sim.environment.kernel_probe import SimKernelProbe
from loggos.sim.environment.loop import START_S, SimLoop
from loggos.sim.environment.network import SimNetwork, SimServer
from loggos.sim.environment.stdlib_patching import Interposition
from loggos.sim.environment.trace import RandomStream, Trace

EPOCH_MS: Final = 1_700_000_000_000
_START_UP_S: Final = (0.05, 0.4)  # the range of a child process's startup time
_ORPHAN_EXIT_S: Final = (0.0001, 0.01)  # the range of the delay until a child notices that its parent has exited
Main = Callable[[Environment], Coroutine[Any, Any, None]]


class TaskFailure(NamedTuple):
    """An uncaught exception that stopped a simulated process: the virtual time, the host, the task's name and the error."""

    at_s: float
    host: str
    task: str
    error: BaseException


class SimEntropy:
    """The source of random bytes and numbers for simulated processes (`interfaces.Entropy`). It is determined by the seed."""

    def __init__(self, rng: RandomStream) -> None:
        self._rng = rng

    def token(self, size_bytes: int) -> bytes:
        return self._rng.randbytes(size_bytes)

    def below(self, bound: int) -> int:
        return self._rng.randrange(bound)


class SimProcessEnvironment:
    """The simulated clock, disk, network and randomness that one process gets (`interfaces.Environment`).

    `root` is the process's directory on the host's disk.
    """

    def __init__(self, host: SimHost, incarnation: ProcessIncarnation, root: str = "") -> None:
        self.clock: Clock = incarnation.clock
        self.entropy: Entropy = SimEntropy(host.rng)
        self.disk: Disk = SimDisk(host.device, incarnation, root)
        self.network: Network = _IncarnationNetwork(host.env.network, incarnation)
        self.spawner: Spawner = _IncarnationSpawner(host.env, incarnation)
        self.children: ProcessLauncher = SimChildren(host, incarnation, root)
        self._loop = host.env.loop

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        return self._loop

    def descriptors(self) -> tuple[int, int] | None:
        return None


class _IncarnationNetwork:
    def __init__(self, network: SimNetwork, incarnation: ProcessIncarnation) -> None:
        self._network = network
        self._incarnation = incarnation

    async def listen(self, host: str, port: int, factory: ProtocolFactory, *, nodes_only: bool = False) -> SimServer:
        if self._incarnation.dead:
            await self._network.loop.create_future()  # a dead incarnation blocks forever
        return self._network.listen(self._incarnation, host, port, factory)

    async def resolve(self, host: str) -> Sequence[str]:
        self._network.resolve(host, self._incarnation)  # raises OSError for an unknown name
        return [host]  # `connect` and `probe_kernel` take a known name as its address

    async def connect(self, host: str, port: int, factory: ProtocolFactory) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        return await self._network.connect(self._incarnation, host, port, factory)

    def probe_kernel(self, host: str, port: int) -> SimKernelProbe:
        return self._network.probe_kernel(self._incarnation, host)

    async def listen_local(self, path: str, factory: ProtocolFactory) -> SimServer:
        if self._incarnation.dead:
            await self._network.loop.create_future()  # a dead incarnation blocks forever
        return self._network.listen_local(self._incarnation, path, factory)

    async def connect_local(self, path: str, factory: ProtocolFactory) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        return await self._network.connect_local(self._incarnation, path, factory)


class _IncarnationSpawner:
    def __init__(self, env: SimEnvironment, incarnation: ProcessIncarnation) -> None:
        self._env = env
        self._incarnation = incarnation
        self._tasks: dict[asyncio.Task[None], None] = {}  # the loop holds its tasks weakly

    def spawn(self, coroutine: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        task = self._env.loop.create_task(coroutine, name=name, context=self._incarnation.context())
        self._tasks[task] = None
        task.add_done_callback(self._ended, context=self._env.context)
        return task

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.pop(task, None)
        error = None if task.cancelled() else task.exception()
        if error is not None and not self._incarnation.dead:
            self._incarnation.failed(task.get_name(), error)


class SimChild:
    """A simulated child process (`interfaces.ChildProcess`), which can be killed or paused independently of its parent.

    Its name on the simulated network is "HOST/DIRECTORY".
    """

    def __init__(self, host: SimHost, parent: ProcessIncarnation, directory: str) -> None:
        env = host.env
        self.parent = parent
        self.incarnation = ProcessIncarnation(
            host.name, f"{host.name}/{directory}", env.next_incarnation(), host.clock, self._failed
        )
        self._host = host
        self._directory = directory
        self._process_env = SimProcessEnvironment(host, self.incarnation, directory)
        self._over = asyncio.Event()
        self._how = ""

    def begin(self, program: Program, arguments: bytes) -> None:
        """Start `program(env, arguments)` as the main task of this simulated child process, after a random startup delay."""
        self._trace_event("started")
        self._task = self._process_env.spawner.spawn(self._run(program, arguments), self.incarnation.process)
        self._task.add_done_callback(self._on_program_done, context=self._host.env.context)

    async def _run(self, program: Program, arguments: bytes) -> None:
        await asyncio.sleep(self._host.rng.uniform(*_START_UP_S))
        await program(self._process_env, arguments)

    def _on_program_done(self, task: asyncio.Task[None]) -> None:
        self.end("stopped" if task.cancelled() else "its program came to its end")

    def _failed(self, task: str, error: BaseException) -> None:
        self._host.env.failures.append(TaskFailure(self._host.env.loop.time(), self.incarnation.process, task, error))
        self.end(f"{type(error).__name__}: {error}")

    async def wait(self) -> str:
        await self._over.wait()
        return self._how

    def stop(self) -> None:
        self._task.cancel()

    def kill(self) -> None:
        self.end("killed")

    def starved_s(self) -> float:
        return 0.0

    def orphan(self) -> None:
        """Make this simulated child process exit after a short delay, because its parent has died.

        A paused child exits only after it is resumed.
        """
        delay_s, how = self._host.rng.uniform(*_ORPHAN_EXIT_S), "its parent has ended"
        self._host.env.loop.call_later(delay_s, self.end, how, context=self.incarnation.context())

    def end(self, how: str) -> None:
        """Terminate the simulated process. `how` is the reason as text, which `wait` then returns."""
        if self.incarnation.dead:
            return
        self._host.end_incarnation(self.incarnation, silent=False)
        del self._host.children[self._directory]
        self._trace_event("ended", how)
        self._how = how
        self._over.set()

    def pause(self) -> None:
        """Pause the process, as SIGSTOP does."""
        self._trace_event("paused")
        self.incarnation.paused = True

    def resume(self) -> None:
        """Resume the process, as SIGCONT does."""
        if self.incarnation.paused:
            self._trace_event("resumed")
            self._host.env.loop.release(self.incarnation)

    def _trace_event(self, label: str, detail: str = "") -> None:
        self._host.env.trace.event(self._host.env.loop.time(), self.incarnation.process, label, detail)


class SimChildren:
    """Starts simulated child processes for one parent process. It implements `interfaces.ProcessLauncher`."""

    def __init__(self, host: SimHost, parent: ProcessIncarnation, root: str) -> None:
        self._host = host
        self._parent = parent
        self._root = root

    async def start(self, program: Program, arguments: bytes, directory: str) -> SimChild:
        whole = f"{self._root}/{directory}" if self._root else directory
        former = self._host.children.get(whole)
        if former is not None:
            former.end("killed by its next incarnation")
        child = self._host.children[whole] = SimChild(self._host, self._parent, whole)
        child.begin(program, arguments)
        return child


class SimHost:
    """One simulated host: an address, a disk, clocks, at most one main process, and that process's children by directory."""

    def __init__(self, env: SimEnvironment, name: str, address: str) -> None:
        self.env = env
        self.name = name
        self.address = address
        self.rng = env.rng(f"host/{name}")
        self.device = DiskDevice(name, env.loop, env.trace, env.rng(f"disk/{name}"), env.context)
        self.clock = HostClock(env.loop.time, EPOCH_MS)
        self.on_failure: Callable[[str, BaseException], None] | None = None
        self.stops_on_callback_error = True  # set to False for third-party clients, whose callbacks may raise
        self.children: dict[str, SimChild] = {}
        self._incarnation: ProcessIncarnation | None = None
        self._process_env: SimProcessEnvironment | None = None

    @property
    def is_running(self) -> bool:
        """Whether the main process is running or paused."""
        return self._incarnation is not None

    @property
    def is_paused(self) -> bool:
        """Whether the main process is paused."""
        return self._incarnation is not None and self._incarnation.paused

    def process_env(self) -> Environment:
        """Return the simulated clock, disk, network and randomness (the `Environment`) of the running main process."""
        assert self._process_env is not None, f"host {self.name} is not running"
        return self._process_env

    # --- start and crash --------------------------------------------------------------------------------------------------------

    def start(self, main: Main, name: str = "main") -> asyncio.Task[None]:
        """Run `main(env)` as a task of the host's main process, starting that process if it is down.

        If the task raises, the process stops. A restart keeps the disk.
        """
        if self._incarnation is None:
            self._begin()
        assert self._process_env is not None
        return self._process_env.spawner.spawn(main(self._process_env), f"{self.name}/{name}")

    def _begin(self) -> None:
        self._incarnation = ProcessIncarnation(self.name, self.name, self.env.next_incarnation(), self.clock, self.task_failed)
        self._process_env = SimProcessEnvironment(self, self._incarnation)
        self.env.network.set_powered(self.name, True)
        self._trace_event("started", f"incarnation {self._incarnation.number}")

    def crash(self, lose_unsynced: bool = False, silent: bool = False) -> None:
        """Kill the main process, without running even its `finally` blocks.

        Its peers see their connections close, or with `silent` just get no more responses. The page cache survives unless
        `lose_unsynced` is set.
        """
        if self._incarnation is not None:
            self.env.trace.fault(self.env.loop.time(), self.name, "crash")
            self._end(silent)
        if lose_unsynced:
            self.device.lose_power()

    def power_cut(self, survival: str | None = None) -> None:
        """Power the host off until the next `start`.

        Unsynced writes are kept, dropped or torn, as `survival` (one of `disk.SURVIVALS`) selects, or else at random.
        """
        self.env.trace.fault(self.env.loop.time(), self.name, "power cut")
        if self._incarnation is not None:
            self._end(silent=True)
        for child in list(self.children.values()):
            child.end("power cut")
        self.env.network.set_powered(self.name, False)
        self.device.lose_power(survival)

    def wipe(self) -> None:
        """Erase the host's disk. The main process must be down."""
        assert self._incarnation is None, f"crash {self.name} before wiping its disk"
        for child in list(self.children.values()):
            child.end("its disk is gone")
        self.env.trace.fault(self.env.loop.time(), self.name, "wipe")
        self.device.wipe()

    def _end(self, silent: bool) -> None:
        incarnation = self._incarnation
        assert incarnation is not None
        self._incarnation = self._process_env = None
        self.end_incarnation(incarnation, silent)
        self._trace_event("ended", f"incarnation {incarnation.number}")
        for child in self.children.values():
            if child.parent is incarnation:
                child.orphan()

    def end_incarnation(self, incarnation: ProcessIncarnation, silent: bool) -> None:
        """Mark the process `incarnation` as dead, and drop its callbacks, disk operations and connections.

        With `silent`, its peers get no reset or EOF.
        """
        incarnation.dead = True
        incarnation.held.clear()
        self.device.incarnation_ended(incarnation)
        self.env.network.incarnation_ended(incarnation, silent)
        self.env.loop.retain_tasks(incarnation)

    def task_failed(self, task: str, error: BaseException) -> None:
        """Record that the task named `task` raised an uncaught `error`, and stop the host's main process."""
        if self._incarnation is None:
            return  # the host is already down, and errors of a dead incarnation do not count
        self.env.failures.append(TaskFailure(self.env.loop.time(), self.name, task, error))
        self._trace_event("task failed", f"{task}: {error!r}")
        self._end(silent=False)
        if self.on_failure is not None:
            self.on_failure(task, error)

    # --- pauses and clock faults ------------------------------------------------------------------------------------------------

    def pause(self) -> None:
        """Pause the main process, as SIGSTOP does. The host still accepts network data."""
        if self._incarnation is not None and not self._incarnation.paused:
            self.env.trace.fault(self.env.loop.time(), self.name, "pause")
            self._incarnation.paused = True

    def resume(self) -> None:
        """Resume the main process, as SIGCONT does."""
        if self._incarnation is not None and self._incarnation.paused:
            self._trace_event("resumed")
            self.env.loop.release(self._incarnation)

    def clock_jump(self, milliseconds: int) -> None:
        """Make the wall clock jump. The monotonic clock is not affected."""
        self.env.trace.fault(self.env.loop.time(), self.name, "clock jump", f"{milliseconds} ms")
        self.clock.jump(milliseconds)

    def clock_drift(self, rate: float) -> None:
        """Make the host's clocks and its future timers run `rate` times as fast as true time."""
        if rate != 1.0:
            self.env.trace.fault(self.env.loop.time(), self.name, "clock drift", f"{rate:.4f}")
        self.clock.drift(rate)

    def _trace_event(self, label: str, detail: str = "") -> None:
        self.env.trace.event(self.env.loop.time(), self.name, label, detail)


class SimEnvironment:
    """One deterministic simulation, with its hosts, network and virtual clock.

    Enter it with `with` before running it. Only one can be active in a Python process at a time. `record` keeps a readable line
    for every event in `trace.lines`. `adopt` names third-party packages that use `from time import ...`, so that they get virtual
    time too.
    """

    def __init__(self, seed: int, record: bool = False, adopt: Sequence[str] = ()) -> None:
        self.seed = seed
        self.trace = Trace(record)
        self.loop = SimLoop(self.trace)
        self.context = environment_context()
        self.network = SimNetwork(self.loop, self.trace, self.rng("network"), self.context)
        self.loop.network = self.network
        self.loop.on_callback_error = self._callback_failed
        self.clock = HostClock(self.loop.time, EPOCH_MS)
        self.hosts: dict[str, SimHost] = {}
        self.failures: list[TaskFailure] = []
        self.wall_s = 0.0
        self._incarnations = 0
        self._interposition = Interposition(self.loop, self.rng("third parties"), self.clock, adopt)

    def __enter__(self) -> SimEnvironment:
        self._interposition.enter()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            for host in self.hosts.values():
                for incarnation in (host._incarnation, *(child.incarnation for child in host.children.values())):
                    if incarnation is not None:
                        incarnation.dead = True
            self.loop.finish()
        finally:
            self._interposition.leave()

    def rng(self, name: str) -> RandomStream:
        """Return a random generator that depends only on the seed and `name`. Drawing from it affects no other generator."""
        return RandomStream(self.trace, self.seed, name)

    def host(self, name: str, address: str | None = None) -> SimHost:
        """Add a host. Addresses default to 10.0.0.1, 10.0.0.2, and so on."""
        address = address or f"10.0.0.{len(self.hosts) + 1}"
        self.network.add_host(name, address)
        self.hosts[name] = SimHost(self, name, address)
        return self.hosts[name]

    def _callback_failed(self, incarnation: ProcessIncarnation, error: BaseException) -> None:
        """Stop the simulated process whose event loop callback raised `error`, unless its host is set to tolerate that."""
        host = self.hosts[incarnation.host]
        if host.stops_on_callback_error and not incarnation.dead:
            incarnation.failed("callback", error)

    def next_incarnation(self) -> int:
        """Return a unique number for a simulated process that is starting. Every restart gets another one."""
        self._incarnations += 1
        return self._incarnations

    def run[Result](self, scenario: Coroutine[Any, Any, Result], limit_s: float = 3_600.0) -> Result:
        """Run the coroutine `scenario`, which drives the test and belongs to no simulated host, and return its result.

        Raises SimDeadlockError if nothing can run any more, and SimTimeoutError after `limit_s` seconds of virtual time.
        """
        began = _real_seconds()
        self.loop.limit = self.loop.time() + limit_s
        task = self.loop.create_task(scenario, name="scenario", context=self.context.copy())
        try:
            result: Result = self.loop.run_until_complete(task)
            return result
        finally:
            self.wall_s += _real_seconds() - began

    def probe(self, name: str) -> None:
        """Count that the rarely taken code path `name` was reached, for the coverage report of the simulation."""
        self.trace.probe(name)

    @property
    def simulated_s(self) -> float:
        """The virtual seconds since the start."""
        return self.loop.time() - START_S

    def digest(self) -> str:
        """Return a hash of all events of the simulation so far. Two runs of the same seed must have the same hash."""
        return self.trace.digest()

    def current_host(self) -> str | None:
        """Return the name of the host whose code is running, or None for the scenario's own code."""
        incarnation = current_incarnation.get()
        return incarnation.host if incarnation is not None else None
