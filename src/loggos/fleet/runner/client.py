"""The agent's side of the runner's socket. It also starts a runner where no service manager does."""

from __future__ import annotations

import asyncio
import base64
import json
import logging
import os
import signal
import socket
import subprocess
import time
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Literal

from loggos.base.hangs import HangDetector
from loggos.fleet.runner.interface import (
    SESSION_WAIT_S,
    ContainerSupport,
    LastExit,
    Launch,
    LogChunk,
    RunnerStatus,
    RunnerUnavailableError,
    Usage,
    VolumeUsage,
)
from loggos.fleet.runner.isolation.policy import Policy, RefusedAttempts
from loggos.fleet.runner.kernel import IS_LINUX, now_ms, peer_of
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.logs import STREAMS
from loggos.fleet.runner.processes import read_process, send_signal
from loggos.fleet.runner.programs import Programs
from loggos.fleet.runner.protocol import (
    OPTIONAL_FIELDS,
    VERSION,
    Message,
    encode,
    known_fields,
    launch_to_json,
    socket_address,
    status_from_json,
)
from loggos.fleet.runner.set_aside import Guard, guard_from_json
from loggos.fleet.runner.settings import HANG_MS, OWNER_PREFIXES, PORTS, TASKS_ACCOUNT, RunnerSettings
from loggos.fleet.runner.written_files import NAMED_MAX, is_disposable
from loggos.protocols.api.released_errors import is_unknown_call

logger = logging.getLogger(__name__)

CALL_TIMEOUT_S: Final = 30.0  # includes the start of a runner, which first waits for the tasks of its predecessor to die
CONNECT_AGAIN_S: Final = 0.02  # while a runner starts
HELPER_WAIT_MS: Final = 5_000  # of one long poll
HELPER_OUTPUT_BYTES: Final = 300  # of a helper that has failed, which are quoted
START_AGAIN_MS: Final = 2_000  # a runner that found its predecessor still shutting down has exited
SHUTDOWN_GRACE_MS: Final = 5_000  # from SIGTERM to SIGKILL, for tasks whose own is longer
OWN_LOG_BYTES_MAX: Final = 1 << 20  # a longer runner.log is emptied when a runner is started

_INHERITED: Final = ("PATH", "PYTHONPATH", "PYTHONHOME", "PYTHONDONTWRITEBYTECODE", "PYTHONPYCACHEPREFIX", "LD_LIBRARY_PATH")

StrPath = str | os.PathLike[str]


class RunnerClient:
    """The `Runner` in a directory. Each call has a connection of its own, so calls may overlap and may be cancelled.

    With `may_start`, a call that finds no runner starts a detached one, and a runner that hangs is killed. The other
    arguments are its `RunnerSettings`.
    """

    def __init__(
        self,
        directory: StrPath,
        *,
        owner_pid: int = 0,
        hidden: Sequence[StrPath] = (),
        ports: tuple[int, int] = PORTS,
        may_start: bool = True,
        may_use_cgroups: bool = True,
        hang_ms: int = HANG_MS,
    ) -> None:
        self.layout = Layout(Path(directory).resolve())
        paths = tuple(os.path.abspath(path) for path in hidden)
        settings = RunnerSettings(
            str(self.layout.root), paths, ports, owner_pid, may_use_cgroups, is_detached=True, hang_ms=hang_ms
        )
        self.policy: Callable[[], Policy | None] | None = None  # returns who may reach whom, or None if nothing is enforced
        self._unread: dict[int, Usage] = {}
        self._hidden = paths  # sent with each task too, because a running runner may predate this configuration
        self._command = settings.command()
        self._may_start = may_start
        self._starting = asyncio.Lock()
        self._hang_s = hang_ms / 1000
        self._detector = HangDetector(0, self._hang_s)  # shared by all calls, because a hang may outlast one

    def now_ms(self) -> int:
        """Return the time on the clock of deadlines."""
        return now_ms()

    async def status(self, after: int = 0, wait_ms: int = 0) -> RunnerStatus:
        """Return all tasks, once the version differs from `after` or `wait_ms` have passed."""
        result = await self._call("status", wait_ms / 1000, after=after, wait_ms=wait_ms)
        tasks = tuple(map(status_from_json, result["tasks"]))
        return RunnerStatus(**known_fields(RunnerStatus, {**result, "tasks": tasks}))

    async def start(self, launch: Launch) -> None:
        """Start a task, unless the runner already knows its id."""
        # A launch takes its volumes over. A backup's helper would take them from a replica that has run since before an upgrade.
        if launch.volumes and launch.account.startswith(OWNER_PREFIXES) and not (await self.status()).knows_owners:
            launch = replace(launch, account=TASKS_ACCOUNT)
        values = launch_to_json(replace(launch, hidden=(*launch.hidden, *self._hidden)))
        beside = {name: values.pop(name) for name in OPTIONAL_FIELDS if name in values}
        await self._call("start", launch=values, **beside, **self._present_policy())

    async def renew(self, deadlines_ms: Mapping[int, int]) -> None:
        """Move the deadlines of exclusive tasks, by id."""
        await self._call("renew", deadlines_ms=list(deadlines_ms.items()))

    async def put_file(self, task: int, name: str, data: bytes) -> bool:
        """Atomically write a file in a task's $LOGGOS_SECRETS. Return False if the task has ended."""
        return bool(await self._call("put_file", task=task, name=name, data=b64encode(data).decode()))

    async def stop(self, task: int) -> None:
        """Send its stop signal to a task, and SIGKILL after its `stop_ms`."""
        await self._call("stop", task=task)

    async def forget(self, task: int) -> None:
        """Drop an ended task from the status."""
        await self._call("forget", task=task)

    async def usage(self) -> Sequence[Usage]:
        """Return what each task uses, including the batch tasks that were forgotten since the last call."""
        present = await self.peek_usage()
        found = {**self._unread, **{each.task: each for each in present}}
        self._unread = {}
        return list(found.values())

    async def peek_usage(self) -> Sequence[Usage]:
        """Return what each task uses, and keep the batch tasks that have ended for the next call of `usage`."""
        present = [Usage(**known_fields(Usage, values)) for values in await self._call("usage")]
        self._unread.update({each.task: each for each in present if each.run_ms})
        return present

    async def programs(self, *, with_io: bool) -> Programs | None:
        """Return what the machine's programs have used since the last call, if that is known."""
        result = await self._call("programs", with_io=with_io)
        return Programs(**known_fields(Programs, result)) if result else None

    async def starved_s(self, task: int) -> float | None:
        """Return a task's total starvation (base/starvation.py), or None if the runner cannot be reached."""
        try:
            total_s: float | None = await self._call("starved", task=task)
        except RunnerUnavailableError:
            return None
        return total_s

    async def relay(self, services: Mapping[str, Message], names: Mapping[int, Message] | None = None) -> dict[str, Message]:
        """Serve the addresses of exactly these services (relay.py), and return the local ports of each.

        `names` has, by task, the host names of its container (names.py), each with a service and the name of its port.
        """
        return dict(await self._call("relay", services=services, names=names or {}, **self._present_policy()))

    async def restart_pool(self, database: str) -> None:
        """Replace the PgBouncer of a database, which closes all of its connections."""
        await self._call("restart_pool", database=database)

    async def isolate(self) -> None:
        """Have the runner enforce `policy`, if it can. Its status says whether it does."""
        await self._call_if_known("isolate", **self._present_policy())

    async def refusals(self) -> list[RefusedAttempts]:
        """Return the attempts to reach a workload that this machine has refused lately."""
        return [RefusedAttempts(**known_fields(RefusedAttempts, each)) for each in await self._call_if_known("refusals")]

    def _present_policy(self) -> Message:
        """Return the arguments with which a runner that has only just started gets its rules before a task or a port."""
        return {"policy": self.policy(), "issued_ns": time.monotonic_ns()} if self.policy else {}

    async def features(self) -> Sequence[str]:
        """Return those of protocol.py's FEATURES that the runner has."""
        return await self._call_if_known("features")

    async def _call_if_known(self, call: str, **arguments: object) -> list[Any]:
        """Return the list that a call returns, or an empty one if the runner is too old for that call."""
        try:
            return list(await self._call(call, 0.0, **arguments) or ())
        except RunnerUnavailableError as error:
            if is_unknown_call(error):
                return []
            raise

    async def container_support(self) -> ContainerSupport:
        """Return what the runner's containers can do."""
        return ContainerSupport(**known_fields(ContainerSupport, await self._call("container_support")))

    async def read_log(self, task: int, stream: Literal["stdout", "stderr"], offset: int, size_max: int) -> LogChunk:
        """Return a task's output from `offset`. A negative offset counts from the end."""
        result = await self._call("read_log", task=task, stream=stream, offset=offset, size_max=size_max)
        return LogChunk(**known_fields(LogChunk, {**result, "data": b64decode(result["data"])}))

    async def log_call(self, call: str, wait_s: float = 0.0, **arguments: object) -> Any:
        """Return the result of one of the calls that log_calls.py carries out."""
        return await self._call(call, wait_s, **arguments)

    async def create_volume(self, key: str) -> None:
        """Create an empty volume durably, unless it exists."""
        await self._call("create_volume", key=key)

    async def delete_volume(self, key: str) -> bool:
        """Delete a volume, if it exists. Return False if it stays, because a task uses it."""
        return bool(await self._call("delete_volume", key=key))

    async def volumes(self) -> Sequence[VolumeUsage]:
        """Return the volumes that exist."""
        return [VolumeUsage(**known_fields(VolumeUsage, values)) for values in await self._call("volumes")]

    async def folder_sizes(self, device: int) -> dict[str, int] | None:
        """Continue to measure the runner's directory, and return the result if there is one (folder_sizes.py)."""
        sizes: dict[str, int] | None = await self._call("folder_sizes", device=device)
        return sizes

    async def written_files(
        self, task: int, ready_for_s: float, disposable: Sequence[str] = (), named_max: int = NAMED_MAX, key: str = ""
    ) -> dict[str, list[str]]:
        """Return the "databases" and other "files" that a task has written outside its volumes (written_files.py).

        With a `key`, the task has ended, and that directory is set aside.
        """
        found: dict[str, list[str]] | None = None
        while found is None:
            found = await self._call(
                "written_files", task=task, ready_for_s=ready_for_s, disposable=list(disposable), named_max=named_max, key=key
            )
        # A runner outlasts an upgrade, and an earlier one ignores `disposable`.
        return {kind: [path for path in paths if not is_disposable(path, disposable)] for kind, paths in found.items()}

    async def read_written(self, task: int, path: str, offset: int, size_bytes: int, key: str = "") -> bytes | None:
        """Return a part of a file that `written_files` has named, or None if it does not exist."""
        encoded: str | None = await self._call(
            "read_written", task=task, path=path, offset=offset, size_bytes=size_bytes, key=key
        )
        return None if encoded is None else base64.b64decode(encoded)

    async def guard(self, task: int, ready_for_s: float, disposable: Sequence[str] = (), *, is_waived: bool = False) -> None:
        """Have a replica's data set aside when it ends (set_aside.py), unless the runner is too old for that."""
        try:
            await self._call("guard", task=task, ready_for_s=ready_for_s, disposable=list(disposable), is_waived=is_waived)
        except RunnerUnavailableError as error:
            if not is_unknown_call(error):
                raise

    async def set_aside(self) -> list[Guard]:
        """Return the guards of the directories that are set aside."""
        try:
            return [guard_from_json(values) for values in await self._call("set_aside")]
        except RunnerUnavailableError as error:
            if is_unknown_call(error):
                return []
            raise

    async def delete_set_aside(self, key: str) -> None:
        """Delete a directory that is set aside, if it exists."""
        await self._call("delete_set_aside", key=key)

    async def complete_volume(self, key: str) -> None:
        """Give the volume that was filled as `key + PARTIAL` its key."""
        await self._call("complete_volume", key=key)

    async def run_helper(self, launch: Launch) -> str:
        """Run a helper (helpers.py) in place of any earlier one with its id. Return why it has failed, or ""."""
        await self.end_helper(launch.task)
        await self.start(launch)
        last = await self._helper_exit(launch.task)
        if last.ending != "exited" or last.detail:
            return last.detail or "it was stopped"
        if last.code == 0:
            return ""
        tails = [await self.read_log(launch.task, stream, -HELPER_OUTPUT_BYTES, HELPER_OUTPUT_BYTES) for stream in STREAMS]
        line = b"\n".join(tail.data for tail in tails).decode(errors="replace").strip().rpartition("\n")[2]
        return f"exit code {last.code}: {line}" if line else f"exit code {last.code}"

    async def end_helper(self, task: int) -> None:
        """Stop a helper, if it runs, and wait for its end."""
        await self.stop(task)
        await self._helper_exit(task)

    async def _helper_exit(self, task: int) -> LastExit:
        version = (await self.status()).version
        while values := await self._call("helper", task=task):
            if values["phase"] == "ended":
                break
            version = (await self.status(version, HELPER_WAIT_MS)).version
        await self.forget(task)
        return (values and status_from_json(values).exit) or LastExit("lost", detail="the runner was restarted")

    async def keep_accounts(self, names: Sequence[str]) -> bool:
        """Remove the accounts of all other applications. Return False if one stays for now, because it has a task."""
        try:
            return bool(await self._call("keep_accounts", names=names))
        except RunnerUnavailableError as error:
            if is_unknown_call(error):  # such a runner has no accounts
                return True
            raise

    async def exchange(self, task: int, request: Message) -> Message | None:
        """Return the answer of a session's shim (session.py), or None if it is not running, or has none in SESSION_WAIT_S."""
        with suppress(FileNotFoundError, ConnectionError, TimeoutError):
            async with asyncio.timeout(SESSION_WAIT_S):
                return await _ask_shim(self.layout.session(task), request)
        return None

    async def check(self, task: int, command: Sequence[str]) -> int | None:
        """Run a command beside a task's own, until cancelled. Return its exit code, or None if none is known."""
        with suppress(OSError):
            if answer := await _ask_shim(self.layout.checks(task), {"command": list(command)}):
                return int(answer["code"])
        return None

    async def shut_down(self, grace_ms: int = SHUTDOWN_GRACE_MS) -> None:
        """End all tasks and the runner. This client starts no runner afterwards."""
        self._may_start = False
        await asyncio.to_thread(shut_down_runner, self.layout.root, grace_ms)

    async def _call(self, call: str, wait_s: float = 0.0, **arguments: object) -> Any:
        loop = asyncio.get_running_loop()
        received = bytearray()
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S + wait_s):
                with await self._connect() as connection, self._killing_if_hung(connection, wait_s):
                    await loop.sock_sendall(connection, encode({"protocol": VERSION, "call": call, **arguments}))
                    while not received.endswith(b"\n"):
                        if not (data := await loop.sock_recv(connection, 1 << 16)):
                            raise self._unavailable("it closed the connection")
                        received += data
        except TimeoutError:
            raise self._unavailable(f"it did not answer within {CALL_TIMEOUT_S:g} s; see {self.layout.own_log}") from None
        except OSError as error:
            raise self._unavailable(error.strerror or str(error)) from None
        answer = json.loads(received)
        if "error" in answer:
            raise self._unavailable(answer["error"])
        return answer["result"]

    @contextmanager
    def _killing_if_hung(self, connection: socket.socket, wait_s: float) -> Iterator[None]:
        """Check the runner while a call's answer is overdue. Its death fails the call, and the next one starts a runner."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def check(again: Callable[..., None]) -> None:  # naming itself would make a reference cycle
            nonlocal timer
            process = read_process(peer_of(connection)[0]) if self._may_start and IS_LINUX else None
            if not process:
                return
            if self._detector.pid != process.pid:
                self._detector = HangDetector(process.pid, self._hang_s)
            if self._detector.is_hung():
                logger.warning("the runner hangs, and is killed with its tasks", {"pid": process.pid})
                send_signal(process, signal.SIGKILL)
            else:
                timer = loop.call_later(self._detector.interval_s, again, again)

        timer = loop.call_later(wait_s + self._detector.interval_s, check, check)
        try:
            yield
            self._detector.reset()
        finally:
            timer.cancel()

    def _unavailable(self, reason: str) -> RunnerUnavailableError:
        return RunnerUnavailableError(f"cannot use the runner in {self.layout.root}: {reason}")

    async def _connect(self) -> socket.socket:
        if connection := _try_connect(self.layout):
            return connection
        async with self._starting:
            start_ms = 0
            while not (connection := _try_connect(self.layout)):
                if not self._may_start:
                    raise self._unavailable("it is not running. Start it with `loggos runner`")
                if now_ms() >= start_ms:
                    await asyncio.to_thread(self._start_runner)
                    start_ms = now_ms() + START_AGAIN_MS
                else:
                    await asyncio.sleep(CONNECT_AGAIN_S)
            return connection

    def _start_runner(self) -> None:
        self.layout.create()
        environment = {name: os.environ[name] for name in _INHERITED if name in os.environ}
        with self.layout.own_log.open("ab") as log:
            if log.tell() > OWN_LOG_BYTES_MAX:
                log.truncate(0)
            code = subprocess.call(
                self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, start_new_session=True
            )
        if code:
            raise self._unavailable(f"it exited with code {code}; see {self.layout.own_log}")


async def _ask_shim(path: Path, request: Message) -> Message | None:
    """Return the answer of the shim at a socket, or None if it closes the connection. Raises OSError."""
    loop = asyncio.get_running_loop()
    received = bytearray()
    with socket.socket(socket.AF_UNIX) as connection:
        connection.setblocking(False)
        with socket_address(path) as address:
            connection.connect(address)
        await loop.sock_sendall(connection, encode(request))
        while not received.endswith(b"\n"):
            data = await loop.sock_recv(connection, 1 << 18)
            if not data:
                return None
            received += data
    return dict(json.loads(received))


def _try_connect(layout: Layout) -> socket.socket | None:
    """Return a non-blocking connection, or None if no runner listens. Connecting to a Unix socket never has to wait."""
    connection = socket.socket(socket.AF_UNIX)
    connection.setblocking(False)
    try:
        with socket_address(layout.socket) as address:
            connection.connect(address)
    except OSError as error:
        connection.close()
        if isinstance(error, FileNotFoundError | ConnectionRefusedError):
            return None
        raise
    return connection


def shut_down_runner(directory: StrPath, grace_ms: int = SHUTDOWN_GRACE_MS) -> None:
    """End all tasks of the runner in a directory, if there is one, and wait until it exits. Raises RunnerUnavailableError."""
    try:
        if connection := _try_connect(Layout(Path(directory))):
            with connection, suppress(ConnectionError):
                connection.settimeout(CALL_TIMEOUT_S + grace_ms / 1000)
                connection.sendall(encode({"protocol": VERSION, "call": "shut_down", "grace_ms": grace_ms}))
                if refusal := connection.recv(1 << 16):
                    raise RunnerUnavailableError(f"cannot shut down the runner in {directory}: {json.loads(refusal)['error']}")
    except OSError as error:
        raise RunnerUnavailableError(f"cannot shut down the runner in {directory}: {error}") from None
