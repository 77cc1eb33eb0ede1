"""The routes of `loggos fleet exec`. A session is a temporary task with a copy of a workload's specification.

The reasons are in docs/decisions/fleet.md.

Agents keep no state of a session. The one that a client has reached passes each call to the agent of the task's node, and that
one to the task's shim (runner/session.py). So a client can repeat any call, at any agent.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, cast

import msgspec
from msgspec.structs import replace

from loggos.fleet.agent.calls import Routes, commit, require
from loggos.fleet.agent.messages import AgentUnreachableError
from loggos.fleet.api.admission import impossible_resources
from loggos.fleet.api.endpoints.sessions import (
    DB_SESSION,
    EXEC_CLOSE,
    EXEC_OPEN,
    EXEC_READ,
    EXEC_TARGET,
    EXEC_WRITE,
    FindTarget,
    OfSession,
    OpenDatabaseSession,
    OpenSession,
    ReadSession,
    SessionNews,
    WriteSession,
)
from loggos.fleet.api.status import details_of
from loggos.fleet.api.workload_rows import WorkloadRows, find_rows, named_application, rows_of
from loggos.fleet.controller.step import describe_exit
from loggos.fleet.fleet_file.key import Heir
from loggos.fleet.fleet_file.keys import inherited
from loggos.fleet.managed.registry import is_database, managed_of
from loggos.fleet.runner.interface import SESSION_WAIT_S
from loggos.fleet.specs.levels import SHARED_VOLUME_LEVEL
from loggos.fleet.specs.uses import variable_prefix
from loggos.fleet.specs.workloads import Kind, Session, VolumeSpec, WorkloadSpec, scoped
from loggos.fleet.state.applications import prefix_of
from loggos.fleet.state.commands import Apply, Stop
from loggos.fleet.state.table_rows import Cause, Revision, TaskState
from loggos.node.api import ApiError, Call, route_table, serve
from loggos.protocols.api.rights import FleetRight

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

SHELL: Final = ("/bin/sh", "-c", "command -v bash > /dev/null && exec bash; exec /bin/sh")
TUNNEL: Final = ("python", "-P", "-m", "loggos.fleet.relay.tunnel")
CPU_MILLI_MAX: Final = 10  # reserved, so that a session fits beside the replicas; it may use all CPU that they leave
CLIENT_MEMORY_MIB: Final = 256  # for a session on a database, which runs only its clients
STOP_MS_MAX: Final = 5_000  # a session is stopped only when no client waits for its result
PAUSE_S: Final = 0.1  # before a call returns without having reached the shim
RELAY_S: Final = SESSION_WAIT_S + 3.0

Exchange = Callable[[int, dict[str, Any]], Awaitable[dict[str, Any] | None]]


class _Relayed(msgspec.Struct, frozen=True):
    task: int
    message: dict[str, Any] | None


def session_spec(spec: WorkloadSpec, request: OpenSession) -> WorkloadSpec:
    """Return a task that has the environment of `spec`, but none of its routes, schedule, lease or fixed port."""
    memory_mib = request.memory_mib or (CLIENT_MEMORY_MIB if is_database(spec) else spec.resources.memory_mib)
    task = WorkloadSpec(
        request.task_name,
        Kind.TASK,
        request.command or SHELL,
        replace(spec.resources, cpu_milli=min(spec.resources.cpu_milli, CPU_MILLI_MAX), memory_mib=memory_mib),
        replace(spec.timing, stop_ms=min(spec.timing.stop_ms, STOP_MS_MAX), run_ms=0, drain_ms=0),
        count=1,
        needs_port=spec.kind is Kind.SERVICE or spec.needs_port or bool(spec.port),
        priority=min(spec.priority, 0),
        is_temporary=True,
        session=Session(spec.name, request.window or (), request.term),
    )
    task = inherited(task, spec, Heir.SESSION)
    return replace(task, uses=(spec.name,)) if is_database(spec) else task


def session_volumes(spec: WorkloadSpec, replicas: int) -> tuple[VolumeSpec, ...]:
    """Return the volumes that a session mounts: those that a workload shares, and those of an application's only replica."""
    own = spec.volumes if spec.application and replicas <= 1 and not is_database(spec) else ()
    lent = (VolumeSpec(each.name, path=each.path, owner=spec.name, is_read_only=each.is_read_only) for each in own)
    return tuple(sorted((*lent, *spec.shared_volumes), key=lambda each: each.name))


def database_session_spec(database: WorkloadSpec, request: OpenDatabaseSession) -> WorkloadSpec:
    """Return the task of such a session. Raises ApiError."""
    name = database.name
    if not is_database(database) or (request.is_admin and not managed_of(database).has_superuser):
        wanted = "a database with a superuser" if request.is_admin else "a database"
        raise ApiError(f"{name} is not {wanted}: see `loggos db ls`", 409)
    if request.is_admin and (request.role or request.is_tunnel):
        raise ApiError("the superuser has no other role, and no tunnel")
    declared = [role for role, _ in database.database_roles]
    if request.role and request.role not in declared:
        choice = f"choose from {', '.join(declared)}" if declared else "add it to `roles` in its fleet file"
        raise ApiError(f"{name} declares no role {request.role[:80]!r}: {choice}", 409)
    spec = session_spec(database, request)
    return replace(
        spec,
        command=(*TUNNEL, variable_prefix(spec, name)) if request.is_tunnel else spec.command,
        used_roles=((name, request.role),) if request.role else (),
        session=Session(name, request.window or (), request.term, request.is_admin),
    )


class SessionApi:
    """Serves the routes `exec.*` and `db.session`. `exchange` sends a request to the shim of one of this node's tasks."""

    def __init__(self, context: Agent, exchange: Exchange) -> None:
        self._context = context
        self._exchange = exchange
        self.routes: Routes = route_table(
            serve(EXEC_TARGET, self._target),
            serve(EXEC_OPEN, self._open),
            serve(DB_SESSION, self._open_database),
            serve(EXEC_READ, self._read),
            serve(EXEC_WRITE, self._write),
            serve(EXEC_CLOSE, self._close),
        )
        context.answer("session", _Relayed, self._answer)

    async def _target(self, call: Call, arguments: FindTarget) -> str:
        machine = self._context.machine
        application = named_application(machine, call, arguments.target)
        name = application or arguments.target
        specs = [spec for spec in map(machine.spec_of, machine.workloads_of(name) if application else ()) if spec.session is None]
        require(self._context.access, call, FleetRight.EXEC, prefix_of(name) if specs else name)
        if not specs:
            return find_rows(machine, call, name).name
        web = scoped(name, "web")
        lasting = [spec for spec in specs if not spec.is_temporary] or specs
        return min(lasting, key=lambda spec: (spec.name != web, spec.code is None, spec.kind, not spec.routes)).name

    async def _open(self, call: Call, arguments: OpenSession) -> None:
        await self._start(call, arguments, "fleet exec", lambda source: session_spec(source, arguments))

    async def _open_database(self, call: Call, arguments: OpenDatabaseSession) -> None:
        if arguments.is_admin:
            require(self._context.access, call, FleetRight.SUPERUSER, arguments.name)
            action = "db admin"
        else:
            action = "db tunnel" if arguments.is_tunnel else "fleet exec"
        await self._start(call, arguments, action, lambda source: database_session_spec(source, arguments))

    async def _start(
        self, call: Call, arguments: OpenSession, action: str, derive: Callable[[WorkloadSpec], WorkloadSpec]
    ) -> None:
        context = self._context
        if arguments.task_name in context.machine.workloads:
            self._own_rows(call, arguments)
            return
        rows = find_rows(context.machine, call, arguments.name)
        revision = rows.revisions[rows.workload.revision]
        self._check_source(call, revision)
        spec = derive(revision.spec)
        if context.log.level >= SHARED_VOLUME_LEVEL:
            spec = replace(spec, shared_volumes=session_volumes(revision.spec, rows.workload.replicas))
        for refusal in impossible_resources([spec], list(context.machine.nodes)):
            raise ApiError(refusal.reason, 409)
        # Before the commit, because a command whose outcome is unknown may still run.
        details = {"workload": rows.name, "revision": revision.number, "session": spec.name, "command": list(spec.command)}
        if role := dict(spec.used_roles).get(rows.name):
            details["role"] = role
        context.access.record_administration(call.principal, action, call.client, **details)
        await commit(context, Apply((spec,), user=call.principal.name))

    def _check_source(self, call: Call, revision: Revision) -> None:
        spec = revision.spec
        if spec.session is not None:
            raise ApiError(f"{spec.name} is itself a session: name {spec.session.workload}", 409)
        if spec.acts_for_submitter and revision.user != call.principal.name:  # its code would get the caller's rights
            self._context.access.record_denial(call.principal, "exec as", revision.user, call.client)
            raise ApiError(f"{spec.name} runs with the rights of user {revision.user}: only that user may enter it", 403)

    def _own_rows(self, call: Call, arguments: OfSession) -> WorkloadRows:
        """Return the rows of a session that the caller has opened. Raises ApiError."""
        machine = self._context.machine
        if (workload := machine.workloads.get(arguments.task_name)) is not None:
            rows = rows_of(machine, workload)
            is_owner = rows.revisions[workload.revision].user == call.principal.name
            if is_owner and rows.spec.session is not None and rows.spec.session.workload == arguments.name:
                if rows.spec.session.is_admin:  # so that a revoked grant ends it
                    require(self._context.access, call, FleetRight.SUPERUSER, arguments.name)
                return rows
        raise ApiError(f"the session {arguments.task_name} has ended, or is another user's: start another", 404)

    async def _read(self, call: Call, arguments: ReadSession) -> SessionNews:
        """Return `output` in base64, or `exit_code` once the task has ended. `note` explains a delay or a failure."""
        if answer := await self._relay(self._own_rows(call, arguments), {"read": arguments.offsets}):
            return cast(SessionNews, answer)  # the shim's `output`
        rows = self._own_rows(call, arguments)
        code = details_of(rows, 0, next_due_wall_ms=0, is_current=True).runs[-1].exit_code if rows.runs else None
        if not rows.tasks:
            return {"exit_code": code}
        task = rows.tasks[0]
        if task.state is TaskState.PENDING and task.reason:
            return {"note": f"waiting for a node (--memory asks for less). {task.reason}"}
        if task.state is not TaskState.ENDED:
            note = f"node {task.node} does not respond" if rows.is_cut_off(task) else ""
            return {"note": note, "is_cut_off": bool(note), "is_running": task.state is TaskState.RUNNING}
        is_plain = task.exit is not None and task.exit.cause is Cause.EXITED and not task.exit.detail
        what = describe_exit(task) if task.node else "found no node"
        return {"exit_code": code, "note": "" if is_plain else f"the command {what}"}

    async def _write(self, call: Call, arguments: WriteSession) -> bool:
        data = msgspec.to_builtins(arguments.data)
        request = {"write": arguments.offset, "data": data, "is_last": arguments.is_last, "window": arguments.window}
        return await self._relay(self._own_rows(call, arguments), request) is not None

    async def _close(self, call: Call, arguments: OfSession) -> None:
        await commit(self._context, Stop(self._own_rows(call, arguments).name, True, call.principal.name))

    async def _relay(self, rows: WorkloadRows, request: dict[str, Any]) -> dict[str, Any] | None:
        """Return the shim's answer, or None if there is none yet. The rows show whether its node is lost."""
        for task in rows.tasks:
            if task.holds_room and task.epoch:
                with suppress(AgentUnreachableError):
                    reply = await self._context.ask(task.node, "session", _Relayed(task.id, request), _Relayed, RELAY_S)
                    if reply.message is not None:
                        return reply.message
        await self._context.changed(PAUSE_S)
        return None

    async def _answer(self, request: _Relayed) -> _Relayed:
        return _Relayed(request.task, await self._exchange(request.task, request.message or {}))
