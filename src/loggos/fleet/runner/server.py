"""The runner's process: it takes over its directory, answers calls on its socket, and ends its tasks when it is shut down."""

from __future__ import annotations

import base64
import fcntl
import os
import selectors
import signal
import socket
import time
from base64 import b64decode, b64encode
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from loggos.base.sd_notify import Notifier
from loggos.fleet.runner import kernel, ownership
from loggos.fleet.runner.cgroups import Cgroup, claim_cgroup, claim_unified
from loggos.fleet.runner.interface import RunnerStartError
from loggos.fleet.runner.kernel import now_ms
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.logs import STREAMS, read_log
from loggos.fleet.runner.processes import Process, is_alive, open_pidfd, read_process
from loggos.fleet.runner.programs import ProgramMeter
from loggos.fleet.runner.protocol import (
    FEATURES,
    MESSAGE_BYTES_MAX,
    OPTIONAL_FIELDS,
    UNKNOWN_CALL,
    VERSION,
    Message,
    encode,
    socket_address,
    take_messages,
)
from loggos.fleet.runner.set_aside import set_aside_guards
from loggos.fleet.runner.settings import RunnerSettings
from loggos.fleet.runner.shim import KILL_AGAIN_MS
from loggos.fleet.runner.shutdown import Shutdown
from loggos.fleet.runner.supervisor import Supervisor
from loggos.fleet.runner.volumes import kill_marked
from loggos.fleet.runner.written_files import NAMED_MAX, read_written

CONNECTIONS_MAX: Final = 256  # beyond it, the oldest is closed
WAIT_MS_MAX: Final = 3_600_000  # of one `status` call
HURRIED_MS: Final = 30_000  # the longest grace of a task after Ctrl-C or the call `shut_down`
ABANDONED_MS: Final = 1_000  # the grace of tasks after the owner has ended
ATTACHED_MS: Final = 5_000  # an agent that has not asked for the status for this long is not waited for
RECOVERY_MS: Final = 20_000  # for the processes of an earlier runner to die
UNUSED_MS: Final = 5_000  # without a task or a call, until a runner that was started on demand exits
OWNER_POLL_MS: Final = 1_000  # where the system has no pidfd


class RunnerExistsError(RunnerStartError):
    """Another runner uses the directory."""


@dataclass(slots=True)
class _Call:
    """One connection, which carries one request and its answer."""

    connection: socket.socket
    received: bytearray = field(default_factory=bytearray)
    unsent: bytes = b""


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _clear_predecessor(layout: Layout, cgroup: Cgroup | None, shims_lock: int) -> None:
    """Return once no process of an earlier runner is left, so that its tasks may be reported as lost (F7)."""
    give_up_ms = now_ms() + RECOVERY_MS
    while True:
        survivors = [child for child in (cgroup.children() if cgroup else ()) if not child.destroy()]
        if _try_lock(shims_lock) and not survivors and not kill_marked(layout):
            return
        if now_ms() > give_up_ms:
            raise RunnerStartError(f"tasks of an earlier runner in {layout.root} do not die: check for a hung disk, or reboot")
        time.sleep(KILL_AGAIN_MS / 1000)


def _listen(layout: Layout, node_uid: int | None) -> socket.socket:
    layout.socket.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    previous = os.umask(0o117 if layout.is_shared() else 0o177)  # using the socket is running code as this user (F11)
    try:
        with socket_address(layout.socket) as address:
            listener.bind(address)
    finally:
        os.umask(previous)
    if node_uid is not None:
        os.chown(layout.socket, node_uid, 0)
    listener.listen(CONNECTIONS_MAX)
    listener.setblocking(False)
    return listener


def serve(settings: RunnerSettings) -> None:
    """Run a runner until it is shut down. Raises RunnerStartError or OSError."""
    layout = Layout(Path(settings.directory).resolve())
    if settings.node_uid is None:
        layout.create()
    else:
        ownership.check_location(Path(settings.directory))
    os.chdir("/")
    if not _try_lock(os.open(layout.lock, os.O_NOFOLLOW | os.O_RDWR | os.O_CREAT, 0o600)):
        raise RunnerExistsError(f"another runner uses {layout.root}: stop it first, or choose another directory")
    kernel.prctl(kernel.PR_SET_NAME, b"loggos-runner")
    kernel.prctl(kernel.PR_SET_CHILD_SUBREAPER, 1)
    identity = layout.lock.stat()
    name = f"loggos-{identity.st_dev:x}-{identity.st_ino:x}"
    shims_lock = os.open(layout.shims_lock, os.O_NOFOLLOW | os.O_RDWR | os.O_CREAT, 0o600)
    cgroup = claim_cgroup(name) if settings.may_use_cgroups else None
    unified = None
    try:
        _clear_predecessor(layout, cgroup, shims_lock)
        if cgroup is not None and not all(path.exists() for path in cgroup.directories.values()):
            cgroup = claim_cgroup(name)  # the last shim of the earlier runner has removed it
        if settings.may_use_cgroups and (cgroup is not None or settings.node_uid is not None):
            unified = claim_unified(name, cgroup)
        if settings.node_uid is not None:
            ownership.take_over(layout, settings.node_uid)
        selector = selectors.DefaultSelector()
        Server(settings, layout, Supervisor(settings, layout, cgroup, unified, selector, shims_lock), selector).run()
    finally:
        layout.socket.unlink(missing_ok=True)
        for claimed in filter(None, (cgroup, unified)):
            claimed.destroy()


class Server:
    """The runner's event loop. No call blocks it: a `status` or `shut_down` call that must wait is answered later."""

    def __init__(
        self, settings: RunnerSettings, layout: Layout, supervisor: Supervisor, selector: selectors.BaseSelector
    ) -> None:
        self._settings = settings
        self._layout = layout
        self._supervisor = supervisor
        self._selector = selector
        self._calls: dict[socket.socket, _Call] = {}  # oldest first
        self._waiting: dict[socket.socket, tuple[int, int]] = {}  # the version that each `status` call has, and when it is due
        self._awaiting_output: dict[socket.socket, int] = {}  # the version that each `written` call has
        self._logs = supervisor.log_calls
        self._programs = ProgramMeter()
        self._agent_gone_ms = 0
        self._notifier = Notifier(os.environ)
        self._ping_at_ms = 0
        self._shutdown = Shutdown(supervisor, self._notifier)
        self._signals = kernel.signal_pipe(signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
        self._listener = _listen(layout, settings.node_uid)
        selector.register(self._signals, selectors.EVENT_READ, self._on_signals)
        selector.register(self._listener, selectors.EVENT_READ, self._accept)
        self._exits_when_unused = settings.is_detached and not settings.owner_pid
        self._polled_owner: Process | None = None
        if settings.owner_pid:
            self._watch_owner(settings.owner_pid)

    def run(self) -> None:
        """Serve until a shutdown is complete. Connections stay open, so their callers see the process exit."""
        self._notifier.send("READY=1")
        while not (self._supervisor.is_stopping and self._advance_shutdown()):
            is_unused = self._exits_when_unused and self._supervisor.is_idle and not self._calls
            is_unused = is_unused and not self._supervisor.is_clearing
            events = self._selector.select(UNUSED_MS / 1000 if is_unused else self._timeout_s())
            if is_unused and not events:
                return
            for key, _ in events:
                key.data()
            if self._supervisor.is_clearing:
                self._supervisor.collect()
            self._supervisor.check_shims()
            self._supervisor.relay.advance()
            self._supervisor.pools.advance()
            self._advance_logs()
            if self._polled_owner and not is_alive(self._polled_owner):
                self._shutdown.hurry(ABANDONED_MS)
            for connection, (version, due_ms) in list(self._waiting.items()):
                if version != self._supervisor.version or due_ms <= now_ms():
                    self._agent_gone_ms = now_ms() + ATTACHED_MS
                    self._answer(self._calls[connection], {"result": asdict(self._supervisor.status())})
            interval_s = self._notifier.watchdog_interval_s
            if interval_s and self._ping_at_ms <= now_ms():
                self._ping_at_ms = now_ms() + int(interval_s * 1000)
                self._notifier.send("WATCHDOG=1")
        for connection in self._calls:
            connection.detach()

    def _advance_logs(self) -> None:
        self._logs.store.advance()
        for connection, version in list(self._awaiting_output.items()):
            if written := self._logs.written(version):
                del self._awaiting_output[connection]
                self._answer(self._calls[connection], {"result": written})

    def _advance_shutdown(self) -> bool:
        is_agent_current = bool(self._waiting)  # a call that had an older version has been answered
        has_agent = is_agent_current or now_ms() < self._agent_gone_ms
        return self._shutdown.advance(has_agent, is_agent_done=is_agent_current and self._supervisor.is_empty)

    def _timeout_s(self) -> float | None:
        delays_ms = [due_ms - now_ms() for _, due_ms in self._waiting.values()]
        if self._notifier.watchdog_interval_s:
            delays_ms.append(self._ping_at_ms - now_ms())
        if self._supervisor.is_clearing or self._supervisor.is_stopping:
            delays_ms.append(KILL_AGAIN_MS)
        if not self._supervisor.is_idle:
            delays_ms.append(self._supervisor.check_at_ms - now_ms())
        parts = (self._supervisor.relay, self._supervisor.pools, self._logs.store)
        delays_ms += [part.due_ms - now_ms() for part in parts if part.due_ms]
        if self._polled_owner:
            delays_ms.append(OWNER_POLL_MS)
        return max(min(delays_ms), 0) / 1000 if delays_ms else None

    def _watch_owner(self, pid: int) -> None:
        try:
            pidfd = open_pidfd(pid)
        except ProcessLookupError:
            self._shutdown.hurry(ABANDONED_MS)
            return
        if pidfd is not None:
            self._selector.register(pidfd, selectors.EVENT_READ, partial(self._on_owner_exit, pidfd))
        elif owner := read_process(pid):
            self._polled_owner = owner
        else:
            self._shutdown.hurry(ABANDONED_MS)

    def _on_owner_exit(self, pidfd: int) -> None:
        self._selector.unregister(pidfd)
        self._shutdown.hurry(ABANDONED_MS)

    def _on_signals(self) -> None:
        numbers = set(os.read(self._signals, 4096))
        if signal.SIGTERM in numbers:
            self._shutdown.hand_over(self._settings.handover_ms)
        if numbers & {signal.SIGINT, signal.SIGHUP}:
            self._shutdown.hurry(HURRIED_MS)
        self._supervisor.collect()

    def _accept(self) -> None:
        try:
            connection, _ = self._listener.accept()
        except OSError:
            time.sleep(KILL_AGAIN_MS / 1000)  # out of descriptors, probably; the listener stays readable
            return
        if self._settings.node_uid is not None and kernel.peer_of(connection)[1] not in (0, self._settings.node_uid):
            with connection, suppress(OSError):
                connection.send(encode({"error": "it serves only root and the node's user"}), socket.MSG_DONTWAIT)
            return
        if len(self._calls) >= CONNECTIONS_MAX:
            self._close(next(iter(self._calls.values())))
        connection.setblocking(False)
        call = self._calls[connection] = _Call(connection)
        self._selector.register(connection, selectors.EVENT_READ, partial(self._receive, call))

    def _close(self, call: _Call) -> None:
        if self._calls.pop(call.connection, None):
            self._waiting.pop(call.connection, None)
            self._awaiting_output.pop(call.connection, None)
            self._selector.unregister(call.connection)
            call.connection.close()

    def _receive(self, call: _Call) -> None:
        data = b""
        with suppress(OSError):
            data = call.connection.recv(1 << 18)
        call.received += data
        if not data or len(call.received) > MESSAGE_BYTES_MAX:
            self._close(call)
        elif b"\n" in data:
            try:
                answer = self._handle(call, take_messages(call.received)[0])
            except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError):
                answer = {"error": "the request is malformed"}  # the error's own text might quote a secret
            except OSError as error:
                answer = {"error": str(error)}
            if answer is not None:
                self._answer(call, answer)

    def _handle(self, call: _Call, request: Message) -> Message | None:
        """Carry out a request, and return its answer, or None if that comes later."""
        if request["protocol"] != VERSION:
            return {"error": f"it speaks protocol {VERSION}, not {request['protocol']}: restart it, as `loggos restart` does"}
        result: object = None
        if "policy" in request:  # It comes with every call that needs it, because this runner may have just started.
            self._supervisor.set_policy(request["policy"], int(request["issued_ns"]))
        match request["call"]:
            case "status":
                self._waiting[call.connection] = (int(request["after"]), now_ms() + min(int(request["wait_ms"]), WAIT_MS_MAX))
                return None
            case "shut_down":
                self._shutdown.hurry(min(int(request["grace_ms"]), HURRIED_MS))
                return None
            case "start" if self._supervisor.is_stopping:
                return {"error": "it is shutting down"}
            case "start":
                self._supervisor.start(request["launch"] | {name: request[name] for name in OPTIONAL_FIELDS if name in request})
            case "renew":
                for task, deadline_ms in request["deadlines_ms"]:
                    self._supervisor.renew(int(task), int(deadline_ms))
            case "put_file":
                result = self._supervisor.put_file(int(request["task"]), request["name"], b64decode(request["data"]))
            case "stop":
                self._supervisor.stop(int(request["task"]))
            case "forget":
                self._supervisor.forget(int(request["task"]))
            case "keep_accounts":
                result = self._supervisor.keep_accounts(set(request["names"]))
            case "create_volume" | "complete_volume" | "delete_volume" | "volumes":
                result = self._handle_volumes(request)
            case "helper":
                result = self._supervisor.helper_status(int(request["task"]))
            case "folder_sizes":
                result = self._supervisor.folder_sizes.advance(int(request["device"]))
            case "written_files" | "read_written" | "guard" | "set_aside" | "delete_set_aside":
                result = self._handle_written(request)
            case "container_support":
                result = asdict(self._supervisor.container_support())
            case "relay" | "restart_pool" | "isolate" | "refusals":
                result = self._handle_network(request)
            case "features":
                result = FEATURES
            case "starved":
                result = self._supervisor.starved_s(int(request["task"]))
            case "usage":
                result = [asdict(usage) for usage in self._supervisor.usage()]
            case "programs":
                programs = self._programs.read(with_io=bool(request["with_io"]))
                result = programs and asdict(programs)
            case "written" | "read_page" | "retain_logs" | "erase_logs":
                return self._handle_logs(call, request)
            case "read_log":
                result = self._read_log(request)
            case unknown:
                return {"error": f"{UNKNOWN_CALL} {unknown!r}: restart it, as `loggos restart` does"}
        return {"result": result}

    def _handle_network(self, request: Message) -> object:
        """Carry out a call about stable addresses, or about who reaches whom. The call "isolate" only carries a policy."""
        match request["call"]:
            case "relay":
                ports = self._supervisor.relay.update(request["services"])
                self._supervisor.hosts.update(request.get("names", {}), ports)
                return ports
            case "restart_pool":
                self._supervisor.pools.restart(str(request["database"]))
            case "refusals":
                return [asdict(each) for each in self._supervisor.isolation.refusals()]
        return None

    def _handle_volumes(self, request: Message) -> object:
        match request["call"]:
            case "create_volume":
                self._supervisor.volumes.create(request["key"])
            case "complete_volume":
                self._supervisor.volumes.complete(request["key"])
            case "delete_volume":
                return self._supervisor.delete_volume(request["key"])
            case "volumes":
                return [asdict(usage) for usage in self._supervisor.volumes.usage(now_ms())]
        return None

    def _handle_written(self, request: Message) -> object:
        """Carry out a call about data outside volumes. It concerns a running `task`, or the directory `key` that is set aside."""
        supervisor = self._supervisor
        task = int(request.get("task", 0))
        key = str(request.get("key", ""))
        disposable = tuple(map(str, request.get("disposable", ())))
        named_max = int(request.get("named_max", NAMED_MAX))
        match request["call"]:
            case "guard":
                supervisor.guard(task, float(request["ready_for_s"]), disposable, bool(request["is_waived"]))
            case "set_aside":
                return [asdict(guard) for guard in set_aside_guards(self._layout)]
            case "delete_set_aside":
                supervisor.set_aside.delete(key)
            case "written_files" if key:
                return supervisor.written_aside(key, disposable, named_max)
            case "written_files":
                return supervisor.written_files(task, float(request["ready_for_s"]), disposable, named_max)
            case "read_written":
                part = (str(request["path"]), int(request["offset"]), int(request["size_bytes"]))
                if key:
                    data = read_written(supervisor.set_aside.writer(key).home, 0, *part)
                else:
                    data = supervisor.read_written(task, *part)
                return None if data is None else base64.b64encode(data).decode()
        return None

    def _read_log(self, request: Message) -> Message:
        if request["stream"] not in STREAMS:
            raise ValueError
        directory = self._layout.output(int(request["task"]))
        chunk = read_log(directory, request["stream"], int(request["offset"]), int(request["size_max"]))
        return asdict(chunk) | {"data": b64encode(chunk.data).decode()}

    def _handle_logs(self, call: _Call, request: Message) -> Message | None:
        match request["call"]:
            case "retain_logs":
                return {"result": self._logs.store.retain(request["applications"])}
            case "erase_logs":
                return {"result": self._logs.erase(request["application"], request["tasks"], request["is_repeated"])}
            case "written":
                self._awaiting_output[call.connection] = int(request["after"])
            case "read_page":
                self._logs.read_page(request, call.connection)
                self._close(call)
        return None

    def _answer(self, call: _Call, answer: Message) -> None:
        self._waiting.pop(call.connection, None)
        call.unsent = encode(answer)
        self._selector.modify(call.connection, selectors.EVENT_WRITE, partial(self._send, call))
        self._send(call)

    def _send(self, call: _Call) -> None:
        try:
            call.unsent = call.unsent[call.connection.send(call.unsent) :]
        except BlockingIOError:
            return
        except OSError:
            call.unsent = b""
        if not call.unsent:
            self._close(call)
