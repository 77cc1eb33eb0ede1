"""`loggos up`: a cluster on this machine, each node a process of its own, in the foreground.

The parent imports everything once and forks the nodes before it has a thread or a loop: that is what makes a cold
start quick. Each child tells through a pipe that it serves, or why it does not; the parent alone speaks to people.

What the user must mend (a port in use, another cell's directory) stops all. A node that cannot start for a reason of
its own (its files, its disk) is reported, and the others go on if they are a quorum. A node that dies stays dead and is
reported, unless restart is asked for. SIGTERM, SIGINT and SIGHUP stop all. Should this process be killed, its nodes stop
by themselves: each has one end of a pipe (the lifeline) whose other end is nobody's but the parent's.
"""

from __future__ import annotations

import json
import os
import select
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from loggos.app.ports import ZOOKEEPER
from loggos.app.services.files import FilesNodeService
from loggos.app.services.registry import client_ports, load_services, local_sections
from loggos.base.errors import ConfigError, LoggosError
from loggos.base.limits import UP_START_TIMEOUT_FACTOR, UP_START_TIMEOUT_MS, UP_STOP_TIMEOUT_MS
from loggos.cli.node_process import EXIT_FAILED, EXIT_OK, EXIT_USAGE, make_data_directory, run_node
from loggos.cli.ports import assign_ports, with_free_service_ports
from loggos.host.signals import stop_signals
from loggos.node.config import NodeConfig, Ports, is_host

Notify = Callable[[str], None]
RunNode = Callable[[NodeConfig, int, int], int]
ALL_INTERFACES = "0.0.0.0"
POLL_INTERVAL_S = 0.1  # how often the children are looked at


class NoQuorumError(LoggosError):
    """Too few nodes can start, or serve in time."""


@dataclass(frozen=True, slots=True)
class UpOptions:
    """`data` None: a temporary directory, removed at the end. `ephemeral`: one inside `data`. `services`: whether the nodes serve
    more than coordination. `advertise`: the host at which clients elsewhere reach this machine; then the nodes listen on all of
    its addresses."""

    nodes: int = 3
    data: Path | None = None
    ephemeral: bool = False
    base_port: int | None = None
    as_json: bool = False
    restart: bool = False
    cell: str = "local"
    host: str = "127.0.0.1"
    start_timeout_ms: int = UP_START_TIMEOUT_MS
    services: bool = True
    advertise: str = ""
    trust: tuple[str, ...] = ()  # networks from which WebHDFS believes user.name


@dataclass(slots=True)
class ChildNode:
    """A node and its process: `pid` 0 while there is none. `served`: it has said that it serves. `why`: that it cannot start or
    go on. `refuses_writes`: why it does."""

    config: NodeConfig
    pid: int = 0
    pipe: int = -1
    unread: bytes = b""
    served: bool = False
    error: str = ""
    refuses_writes: str = ""
    is_config_error: bool = False

    @property
    def number(self) -> int:
        return self.config.id

    @property
    def is_starting(self) -> bool:
        return not self.served and not self.error

    @property
    def is_serving(self) -> bool:
        return self.served and not self.error

    def read_messages(self) -> list[str]:
        """Take in what it has written, and return its warnings. A pipe that ends is closed."""
        warnings = []
        data = os.read(self.pipe, 65_536)
        *lines, self.unread = (self.unread + data).split(b"\n")
        for line in lines:
            message = json.loads(line)
            if "warning" in message:
                warnings.append(message["warning"])
                continue
            self.served = self.served or "error" not in message
            self.error = message.get("error", "")
            self.is_config_error = message.get("exit_code") == EXIT_USAGE
            self.refuses_writes = message.get("refuses_writes", self.refuses_writes)
        if not data:
            self.close_pipe()
            if self.is_starting:
                self.error = f"it ended before it served: see {self.config.data}/node.log"
        return warnings

    def close_pipe(self) -> None:
        if self.pipe >= 0:
            os.close(self.pipe)
            self.pipe = -1


def node_configs(options: UpOptions, data: Path, ports: list[Ports]) -> list[NodeConfig]:
    voters = {str(i): f"{options.host}:{p.peer}" for i, p in enumerate(ports, 1)}

    def config(number: int, own: Ports) -> NodeConfig:
        directory = str(data / f"node{number}")
        services = local_sections(own.zookeeper - ZOOKEEPER, advertised=options.advertise) if options.services else {}
        host = ALL_INTERFACES if options.advertise else options.host
        if options.trust:
            services["files"]["trusted"] = list(options.trust)
        names = (options.advertise,) if options.advertise else ()
        return NodeConfig(
            number, voters, directory, options.cell, host, own, insecure=bool(names), services=services, http_names=names
        )

    return [config(number, own) for number, own in enumerate(ports, 1)]


def run_quietly(config: NodeConfig, report_to: int, lifeline: int) -> int:
    return run_node(config, report_to, quiet=True, lifeline=lifeline)


class ClusterSupervisor:
    """The processes of one `up`. `node`: what runs in each."""

    def __init__(self, options: UpOptions, notify: Notify, node: RunNode = run_quietly) -> None:
        if not 1 <= options.nodes <= 7:
            raise ConfigError(f"--nodes {options.nodes}: a cell has 1 to 7 voters; 3 survive the loss of one, 5 of two")
        try:
            FilesNodeService.SECTION(trusted=options.trust)
        except ValueError as error:
            raise ConfigError(f"--trust: {error}") from None
        if options.advertise:
            if not is_host(options.advertise):
                raise ConfigError(f"--advertise {options.advertise}: name a host that clients can reach, without a port")
            notify(
                "the nodes listen on all addresses of this machine, without TLS and authentication: use a network that you trust"
            )
        self.options, self.notify, self._run_node = options, notify, node
        ports = assign_ports(options.host, options.nodes, options.base_port, notify)
        self._temporary = make_temporary_directory(options.data) if options.data is None or options.ephemeral else None
        self.data = self._temporary or (options.data or Path()).resolve()
        self.children = [ChildNode(config) for config in with_free_service_ports(node_configs(options, self.data, ports), notify)]
        self.late: list[ChildNode] = []  # that did not serve when the others went on
        self.is_up = self.stopping = False
        self._write_rejection = ""  # of writes, as people were told
        self._lifeline, self._lifeline_writer = os.pipe()  # the nodes' end, and ours

    # --- start ---------------------------------------------------------------------------------------------------------------

    def start(self) -> None:
        make_data_directory(self.data)
        if self.options.services:
            import loggos.app.data_process  # noqa: F401 - once, for all that are forked

            load_services(self.children[0].config.services)
        for child in self.children:
            self.fork(child)

    def fork(self, child: ChildNode) -> None:
        read_end, write_end = os.pipe()
        sys.stdout.flush()
        sys.stderr.flush()
        pid = os.fork()
        if pid == 0:
            os.close(read_end)
            self._run_child(child, write_end)
        os.close(write_end)
        child.pid, child.pipe, child.unread = pid, read_end, b""
        child.served, child.error, child.is_config_error, child.refuses_writes = False, "", False, ""

    def _run_child(self, child: ChildNode, report_to: int) -> None:
        """What the forked process does, to its end: whatever happens, it must not go on as a second parent."""
        code = EXIT_FAILED
        try:
            for number in stop_signals():
                signal.signal(number, signal.SIG_DFL)
            for end in (self._lifeline_writer, *(other.pipe for other in self.children if other.pipe >= 0)):
                os.close(end)
            code = EXIT_OK if self.stopping else self._run_node(child.config, report_to, self._lifeline)
            self._remove_if_orphan(child)
        finally:
            if (error := sys.exc_info()[1]) is not None:
                sys.excepthook(type(error), error, error.__traceback__)
            os._exit(code)

    def _remove_if_orphan(self, child: ChildNode) -> None:
        """A temporary directory whose parent was killed: each node takes its own part away, the last one the rest."""
        if self._temporary is not None and select.select([self._lifeline], [], [], 0)[0]:
            shutil.rmtree(child.config.data, ignore_errors=True)
            try:
                os.rmdir(self.data)
            except OSError:
                pass  # another node is not through yet

    def wait_ready(self) -> None:
        """Until every node serves; those that cannot, or do not in time, are reported and left out if a quorum serves.

        ConfigError: something that the user must mend. NoQuorumError: too few are left."""
        began, patience = time.monotonic(), 1
        while any(child.is_starting for child in self.children) and not self.stopping:
            left = began + patience * self.options.start_timeout_ms / 1000 - time.monotonic()
            if left > 0:
                self.poll_children(min(left, POLL_INTERVAL_S))
            elif self._should_stop_waiting(patience):
                break
            else:
                patience += 1
        if not self.stopping:
            self.is_up, self.late = True, [child for child in self.children if not child.is_serving]

    def poll_children(self, timeout_s: float) -> None:
        """What the children have to say, waiting for it at most `timeout_s`."""
        readable, _, _ = select.select([child.pipe for child in self.children if child.pipe >= 0], [], [], timeout_s)
        for child in self.children:
            if child.pipe in readable:
                self._handle_messages(child)

    def _handle_messages(self, child: ChildNode) -> None:
        did_start = child.is_starting
        for warning in child.read_messages():
            self.notify(f"node {child.number}: {warning}; its log is {child.config.data}/node.log")
        self._report_write_rejections()
        if not did_start or child.is_starting or self.stopping:
            return
        if not self.is_up:
            self._check_start_failure(child)
        elif child.error:
            self.notify(f"node {child.number} cannot start: {child.error}")
        else:
            self.notify(f"node {child.number} serves now")

    def _report_write_rejections(self) -> None:
        """Each node says so; people hear it once."""
        reason = next((child.refuses_writes for child in self.children if child.refuses_writes), "")
        if reason != self._write_rejection:
            self._write_rejection = reason
            self.notify(f"reads go on, writes are refused: {reason}" if reason else "writes are taken again")

    def _check_start_failure(self, child: ChildNode) -> None:
        """Before all are up: does a node that cannot start stop the others?"""
        if not child.error:
            return
        if child.is_config_error:
            raise ConfigError(f"node {child.number}: {child.error}")
        what = f"node {child.number} cannot start: {child.error}"
        left = sum(1 for other in self.children if not other.error)
        if left < self._quorum:
            raise NoQuorumError(f"{what}; {left} of {len(self.children)} nodes are left, no quorum: all are stopped")
        self.notify(f"{what}; the others go on without it")

    def _should_stop_waiting(self, times: int) -> bool:
        """After so many times the start's timeout: the others go on if they can; if not, slow disks may need more time."""
        waiting = [child.number for child in self.children if child.is_starting]
        waited_s = times * self.options.start_timeout_ms / 1000
        what = f"nodes {waiting} do not serve after {waited_s:g} s: see node.log under {self.data}"
        if sum(1 for child in self.children if child.is_serving) >= self._quorum:
            self.notify(f"{what}; the others go on without them")
            return True
        if times >= UP_START_TIMEOUT_FACTOR:
            raise NoQuorumError(what)
        self.notify(f"{what}; their disks may be slow, so they are given more time")
        return False

    @property
    def _quorum(self) -> int:
        return len(self.children) // 2 + 1

    def describe(self) -> dict[str, Any]:
        """The line that `up --json` prints. A node that does not serve has an `error`, and no pid if it has ended."""
        return {"nodes": [self._describe(child) for child in self.children]}

    def _describe(self, child: ChildNode) -> dict[str, Any]:
        config = child.config
        found = {
            "id": config.id,
            "pid": None if child.error else child.pid,
            "zookeeper": config.address_of(config.ports.zookeeper),
            **{name: config.address_of(port) for name, port in client_ports(config.services).items()},
            "console": f"http://{config.address_of(config.ports.console)}",
            "data": config.data,
        }
        if "webhdfs" in found:
            found["webhdfs"] = f"http://{found['webhdfs']}"
        return found if child.is_serving else {**found, "error": child.error or "it does not serve yet"}

    # --- running -------------------------------------------------------------------------------------------------------------

    def watch(self) -> int:
        """Stay until told to stop, or until no node is left. 0: stopped by a signal; 1: all nodes died, or one never served."""
        while not self.stopping:
            self.poll_children(POLL_INTERVAL_S)
            for child in self.children:
                if child.pid and (status := self.reap(child)) is not None and not self.stopping:
                    self._on_child_died(child, status)
            if not any(child.pid for child in self.children):
                self.notify("no node is left")
                return EXIT_FAILED
        return EXIT_FAILED if any(not child.served for child in self.late) else EXIT_OK

    def _on_child_died(self, child: ChildNode, status: int) -> None:
        """Tell, and start it again if that is asked for. One that ended by itself before it served would do so again."""
        if not child.served and not os.WIFSIGNALED(status):
            return  # told already
        detail = f": {child.error}" if child.served and child.error else ""
        self.notify(
            f"node {child.number} has died: {describe_wait_status(status)}{detail}; its log is {child.config.data}/node.log"
        )
        if self.options.restart:
            self.notify(f"node {child.number} is started again")
            self.fork(child)

    def reap(self, child: ChildNode) -> int | None:
        """Its wait status, once and after its last word is heard; None while it runs."""
        try:
            pid, status = os.waitpid(child.pid, os.WNOHANG)
        except ChildProcessError:
            pid, status = child.pid, 0
        if pid == 0:
            return None
        while child.pipe >= 0:
            self._handle_messages(child)
        child.pid = 0
        return status

    def stop(self) -> None:
        """SIGTERM to all, SIGKILL to those that do not go, and the temporary directory away."""
        self.stopping = True
        for child in self.children:
            self._signal(child, signal.SIGTERM)
        deadline = time.monotonic() + UP_STOP_TIMEOUT_MS / 1000
        while any(child.pid for child in self.children):
            for child in self.children:
                if child.pid:
                    self.reap(child)
            if time.monotonic() > deadline:
                for child in self.children:
                    self._signal(child, signal.SIGKILL)
            time.sleep(0.01)
        os.close(self._lifeline)
        os.close(self._lifeline_writer)
        if self._temporary is not None:
            shutil.rmtree(self._temporary, ignore_errors=True)

    def _signal(self, child: ChildNode, number: int) -> None:
        if child.pid:
            try:
                os.kill(child.pid, number)
                os.kill(child.pid, signal.SIGCONT)  # a paused node must hear it
            except ProcessLookupError:
                pass

    def interrupt(self, *_: object) -> None:
        self.stopping = True


def make_temporary_directory(parent: Path | None) -> Path:
    """Inside `parent`, which is made if need be; where the system has such directories if None."""
    try:
        if parent is not None:
            parent.mkdir(parents=True, exist_ok=True)
        return Path(tempfile.mkdtemp(prefix="loggos-", dir=parent)).resolve()
    except OSError as error:
        where = f"in {parent}" if parent is not None else f"in {tempfile.gettempdir()}"
        raise ConfigError(f"cannot make a temporary directory {where}: {error.strerror}: name another with --data") from None


def describe_wait_status(status: int) -> str:
    """A wait status in words."""
    if os.WIFSIGNALED(status):
        return f"killed by {signal.Signals(os.WTERMSIG(status)).name}"
    return f"exit code {os.waitstatus_to_exitcode(status)}"


def up(options: UpOptions, announce: Callable[[dict[str, Any]], None], notify: Notify, node: RunNode = run_quietly) -> int:
    """Run a cluster until told to stop. `announce` gets the description once every node serves that can."""
    cluster = ClusterSupervisor(options, notify, node)
    handlers = {number: signal.signal(number, cluster.interrupt) for number in stop_signals()}
    try:
        cluster.start()
        cluster.wait_ready()
        if not cluster.stopping:
            announce(cluster.describe())
        return cluster.watch()
    except NoQuorumError as error:
        notify(str(error))
        return EXIT_FAILED
    finally:
        cluster.stop()
        for number, handler in handlers.items():
            signal.signal(number, handler)
