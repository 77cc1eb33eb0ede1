"""SimWorld and SimHost: a whole simulated site from one seed.

    with SimWorld(seed) as world:
        one = world.host("one", "10.0.0.1")
        one.start(main)                      # main(ports) runs inside the host
        world.run(scenario())                # the scenario runs outside all hosts

Rules: all randomness comes from named streams of the seed; the scenario (world code) touches hosts only through SimHost and
SimNetwork; a supervised task that dies of an error stops its host, as on a real node, and is kept in `world.failures`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from time import perf_counter as _real_seconds
from types import TracebackType
from typing import Any, Final, NamedTuple, TypeVar

from loggos.base.interfaces import Clock, Disk, Entropy, Environment, Network, ProcessLauncher, Program, ProtocolFactory, Spawner
from loggos.sim.environment.disk import DiskDevice, SimDisk
from loggos.sim.environment.incarnation import HostClock, ProcessIncarnation, current_incarnation, environment_context
from loggos.sim.environment.interposition import Interposition
from loggos.sim.environment.loop import START_S, SimLoop
from loggos.sim.environment.network import SimNetwork, SimServer
from loggos.sim.environment.trace import RandomStream, Trace

EPOCH_MS: Final = 1_700_000_000_000
_START_UP_S: Final = (0.05, 0.4)  # of a further process, until its program runs
_ORPHAN_EXIT_S: Final = (0.0001, 0.01)  # until a process knows that its parent has ended
Result = TypeVar("Result")
Main = Callable[[Environment], Coroutine[Any, Any, None]]


class TaskFailure(NamedTuple):
    """A supervised task that died of an error."""

    at_s: float
    host: str
    task: str
    error: BaseException


class SimEntropy:
    """ports.Entropy, drawn from the seed."""

    def __init__(self, rng: RandomStream) -> None:
        self._rng = rng

    def token(self, size_bytes: int) -> bytes:
        return self._rng.randbytes(size_bytes)

    def below(self, bound: int) -> int:
        return self._rng.randrange(bound)


class SimProcessEnvironment:
    """ports.World of one life. `place`: the directory of the host's disk that it has."""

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
        self._network, self._incarnation = network, incarnation

    async def listen(self, host: str, port: int, factory: ProtocolFactory) -> SimServer:
        if self._incarnation.dead:
            await self._network.loop.create_future()  # the end: a dead life waits for ever
        return self._network.listen(self._incarnation, host, port, factory)

    async def resolve(self, host: str) -> Sequence[str]:
        return [host]  # `connect` knows names as well

    async def connect(self, host: str, port: int, factory: ProtocolFactory) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        return await self._network.connect(self._incarnation, host, port, factory)

    async def listen_local(self, path: str, factory: ProtocolFactory) -> SimServer:
        if self._incarnation.dead:
            await self._network.loop.create_future()  # the end: a dead life waits for ever
        return self._network.listen_local(self._incarnation, path, factory)

    async def connect_local(self, path: str, factory: ProtocolFactory) -> tuple[asyncio.Transport, asyncio.BaseProtocol]:
        return await self._network.connect_local(self._incarnation, path, factory)


class _IncarnationSpawner:
    def __init__(self, env: SimEnvironment, incarnation: ProcessIncarnation) -> None:
        self._env, self._incarnation = env, incarnation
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
    """A process that another one of its host has started: ports.Child, and what may happen to it alone. Its name in the network
    is "HOST/DIRECTORY"."""

    def __init__(self, host: SimHost, parent: ProcessIncarnation, directory: str) -> None:
        env = host.env
        self.parent = parent
        self.incarnation = ProcessIncarnation(
            host.name, f"{host.name}/{directory}", env.next_incarnation(), host.clock, self._failed
        )
        self._host, self._directory = host, directory
        self._process_env = SimProcessEnvironment(host, self.incarnation, directory)
        self._over = asyncio.Event()
        self._how = ""

    def begin(self, program: Program, arguments: bytes) -> None:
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

    def orphan(self) -> None:
        """Its parent is gone: it finds out soon, unless it is paused."""
        delay_s, how = self._host.rng.uniform(*_ORPHAN_EXIT_S), "its parent has ended"
        self._host.env.loop.call_later(delay_s, self.end, how, context=self.incarnation.context())

    def end(self, how: str) -> None:
        if self.incarnation.dead:
            return
        self._host.end_incarnation(self.incarnation, silent=False)
        del self._host.children[self._directory]
        self._trace_event("ended", how)
        self._how = how
        self._over.set()

    def pause(self) -> None:
        self._trace_event("paused")
        self.incarnation.paused = True

    def resume(self) -> None:
        if self.incarnation.paused:
            self._trace_event("resumed")
            self._host.env.loop.release(self.incarnation)

    def _trace_event(self, label: str, detail: str = "") -> None:
        self._host.env.trace.event(self._host.env.loop.time(), self.incarnation.process, label, detail)


class SimChildren:
    """ports.Children of one life."""

    def __init__(self, host: SimHost, parent: ProcessIncarnation, root: str) -> None:
        self._host, self._parent, self._root = host, parent, root

    async def start(self, program: Program, arguments: bytes, directory: str) -> SimChild:
        whole = f"{self._root}/{directory}" if self._root else directory
        former = self._host.children.get(whole)
        if former is not None:
            former.end("killed by its next life")
        child = self._host.children[whole] = SimChild(self._host, self._parent, whole)
        child.begin(program, arguments)
        return child


class SimHost:
    """One machine: an address, a disk, clocks, and at most one running process (life) with the children that it started, by their
    directories."""

    def __init__(self, env: SimEnvironment, name: str, address: str) -> None:
        self.env, self.name, self.address = env, name, address
        self.rng = env.rng(f"host/{name}")
        self.device = DiskDevice(name, env.loop, env.trace, env.rng(f"disk/{name}"), env.context)
        self.clock = HostClock(env.loop.time, EPOCH_MS)
        self.on_failure: Callable[[str, BaseException], None] | None = None
        self.stops_on_callback_error = True  # False: a host of third-party clients, which may be careless
        self.children: dict[str, SimChild] = {}
        self._incarnation: ProcessIncarnation | None = None
        self._process_env: SimProcessEnvironment | None = None

    @property
    def is_running(self) -> bool:
        return self._incarnation is not None

    @property
    def is_paused(self) -> bool:
        return self._incarnation is not None and self._incarnation.paused

    def process_env(self) -> Environment:
        """The ports of the current life."""
        assert self._process_env is not None, f"host {self.name} is not running"
        return self._process_env

    # --- life and death ---

    def start(self, main: Main, name: str = "main") -> asyncio.Task[None]:
        """Run `main(ports)` as a supervised task of this host; begins a life if there is none (a restart has the same disk)."""
        if self._incarnation is None:
            self._begin()
        assert self._process_env is not None
        return self._process_env.spawner.spawn(main(self._process_env), f"{self.name}/{name}")

    def _begin(self) -> None:
        self._incarnation = ProcessIncarnation(self.name, self.name, self.env.next_incarnation(), self.clock, self.task_failed)
        self._process_env = SimProcessEnvironment(self, self._incarnation)
        self.env.network.set_up(self.name, True)
        self._trace_event("started", f"life {self._incarnation.number}")

    def crash(self, lose_unsynced: bool = False, silent: bool = False) -> None:
        """Kill the process: nothing of it runs again, not even `finally`. Its connections are reset for the others (`silent`:
        they just get no answer any more). The page cache survives unless `lose_unsynced`."""
        if self._incarnation is not None:
            self.env.trace.fault(self.env.loop.time(), self.name, "crash")
            self._end(silent)
        if lose_unsynced:
            self.device.lose_power()

    def power_cut(self, survival: str | None = None) -> None:
        """The machine is off until the next start; unsynced writes are kept, dropped or torn (`survival`: see disk.SURVIVALS)."""
        self.env.trace.fault(self.env.loop.time(), self.name, "power cut")
        if self._incarnation is not None:
            self._end(silent=True)
        for child in list(self.children.values()):
            child.end("power cut")
        self.env.network.set_up(self.name, False)
        self.device.lose_power(survival)

    def wipe(self) -> None:
        """The data directory is lost. The host must be down."""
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
        self._trace_event("ended", f"life {incarnation.number}")
        for child in self.children.values():
            if child.parent is incarnation:
                child.orphan()

    def end_incarnation(self, incarnation: ProcessIncarnation, silent: bool) -> None:
        """Nothing of it runs again."""
        incarnation.dead = True
        incarnation.held.clear()
        self.device.incarnation_ended(incarnation)
        self.env.network.incarnation_ended(incarnation, silent)
        self.env.loop.retain_tasks(incarnation)

    def task_failed(self, task: str, error: BaseException) -> None:
        """A supervised task died: the node stops, loudly."""
        if self._incarnation is None:
            return  # it is down already: what a dead life still says does not count
        self.env.failures.append(TaskFailure(self.env.loop.time(), self.name, task, error))
        self._trace_event("task failed", f"{task}: {error!r}")
        self._end(silent=False)
        if self.on_failure is not None:
            self.on_failure(task, error)

    # --- lesser evils ---

    def pause(self) -> None:
        """As SIGSTOP: nothing of this host runs; its machine still takes bytes."""
        if self._incarnation is not None and not self._incarnation.paused:
            self.env.trace.fault(self.env.loop.time(), self.name, "pause")
            self._incarnation.paused = True

    def resume(self) -> None:
        if self._incarnation is not None and self._incarnation.paused:
            self._trace_event("resumed")
            self.env.loop.release(self._incarnation)

    def clock_jump(self, milliseconds: int) -> None:
        """The wall clock jumps; the monotonic one does not."""
        self.env.trace.fault(self.env.loop.time(), self.name, "clock jump", f"{milliseconds} ms")
        self.clock.jump(milliseconds)

    def clock_drift(self, rate: float) -> None:
        """All clocks and new timers of this host run `rate` times as fast as true time."""
        if rate != 1.0:
            self.env.trace.fault(self.env.loop.time(), self.name, "clock drift", f"{rate:.4f}")
        self.clock.drift(rate)

    def _trace_event(self, label: str, detail: str = "") -> None:
        self.env.trace.event(self.env.loop.time(), self.name, label, detail)


class SimEnvironment:
    """Everything there is. Enter it (`with`) before running; one world at a time per process.

    `record`: keep readable lines in `trace.lines`. `adopt`: third-party packages with names of their own for `time` functions.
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
        """A stream of randomness of its own: drawing from it changes no other."""
        return RandomStream(self.trace, self.seed, name)

    def host(self, name: str, address: str | None = None) -> SimHost:
        """Add a machine; addresses default to 10.0.0.1, 10.0.0.2, …"""
        address = address or f"10.0.0.{len(self.hosts) + 1}"
        self.network.add_host(name, address)
        self.hosts[name] = SimHost(self, name, address)
        return self.hosts[name]

    def _callback_failed(self, incarnation: ProcessIncarnation, error: BaseException) -> None:
        """A callback raised: on a node that is as bad as a task that died."""
        host = self.hosts[incarnation.host]
        if host.stops_on_callback_error and not incarnation.dead:
            incarnation.failed("callback", error)

    def next_incarnation(self) -> int:
        self._incarnations += 1
        return self._incarnations

    def run(self, scenario: Coroutine[Any, Any, Result], limit_s: float = 3_600.0) -> Result:
        """Run the scenario, outside all hosts, to its end. SimDeadlockError, SimTimeoutError."""
        began = _real_seconds()
        self.loop.limit = self.loop.time() + limit_s
        task = self.loop.create_task(scenario, name="scenario", context=self.context.copy())
        try:
            result: Result = self.loop.run_until_complete(task)
            return result
        finally:
            self.wall_s += _real_seconds() - began

    def probe(self, name: str) -> None:
        """A rare path was reached."""
        self.trace.probe(name)

    @property
    def simulated_s(self) -> float:
        return self.loop.time() - START_S

    def digest(self) -> str:
        """The hash of all that happened."""
        return self.trace.digest()

    def current_host(self) -> str | None:
        """The host whose code is running now; None for the scenario's own."""
        incarnation = current_incarnation.get()
        return incarnation.host if incarnation is not None else None
