"""Serves `db.copy`, which checks a request of `loggos db copy` and starts its task (postgres/copying/worker.py)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from loggos.databases.api.drill_api import drill_memory_mib, drill_spec
from loggos.databases.api.endpoints import DB_COPY, OpenCopy, OpenDrill
from loggos.databases.api.znodes import data_version
from loggos.fleet.agent.calls import Routes, commit, require_submit
from loggos.fleet.api.admission import impossible_resources
from loggos.fleet.managed.archive_status import utc_text
from loggos.fleet.managed.postgres.copy_task import COMMAND
from loggos.fleet.specs.workloads import Session, WorkloadSpec
from loggos.fleet.state.commands import Apply
from loggos.node.api import ApiError, Call, route_table, serve

if TYPE_CHECKING:
    from loggos.databases.api.archive_api import ArchiveApi
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.state.applications import Environment


def target_problem(source: str, target: str, environment: Environment | None) -> str:
    """Return why a copy must not replace the data of `target`, or "". `environment` is that of the target's application."""
    if source == target:
        return f"{source} cannot be copied into itself: name a database of an environment or a preview as the target"
    if environment is None or environment.is_production:
        rule = "a copy replaces only a database that was deployed with --preview, or with an --env other than prod or production"
        return f"{target} counts as production: {rule}"
    return ""


def copy_spec(asked: OpenCopy, source: WorkloadSpec, memory_mib: int) -> WorkloadSpec:
    """Return the specification of a copy's task. Like a drill, it has the lowest priority, and runs where the source may."""
    drill = drill_spec(OpenDrill(asked.name, asked.id, source.constraints, source.tolerates), source.application, memory_mib)
    command = (*COMMAND, asked.mask_sha256) if asked.mask_sha256 else COMMAND
    session = Session(source.name, is_drill=True, copy_into=asked.target)
    return replace(drill, command=command, uses=(asked.target,), session=session)


class CopyApi:
    """The agent's component for this endpoint."""

    def __init__(self, agent: Agent, archives: ArchiveApi) -> None:
        self._agent = agent
        self._archives = archives
        self.routes: Routes = route_table(serve(DB_COPY, self._open))

    async def _open(self, call: Call, asked: OpenCopy) -> str:
        """Submit the task, and return a warning or "". Repeating the call changes nothing."""
        agent = self._agent
        require_submit(agent, call, asked.target, f"replace the data of {asked.target[:80]}")
        source, target = self._archives.database(asked.name), self._archives.database(asked.target)
        application = agent.machine.applications.get(target.application)
        if problem := target_problem(source.name, target.name, application.environment if application else None):
            raise ApiError(problem, 409)
        if asked.task_name in agent.machine.workloads:
            return ""
        of_source, of_target = await data_version(agent, source.name), await data_version(agent, target.name)
        if 0 < of_target < of_source:
            remedy = f"run `loggos db upgrade {target.name} --to {of_source}`"
            raise ApiError(f"{source.name} has PostgreSQL {of_source}, and {target.name} only {of_target}: {remedy}", 409)
        spec = copy_spec(asked, source, drill_memory_mib(agent.machine))
        for refusal in impossible_resources([spec], list(agent.machine.nodes)):
            raise ApiError(f"there is no room for the copy: {refusal.reason.partition('. ')[0]}", 409)
        warning = await self._flush(source.name)
        details = {"source": source.name, "target": target.name, "mask_sha256": asked.mask_sha256, "session": spec.name}
        agent.access.record_administration(call.principal, "db copy", call.client, **details)
        await commit(agent, Apply((spec,), user=call.principal.name))
        return warning

    async def _flush(self, name: str) -> str:
        """Have a database archive its latest commits, and return a warning if it cannot."""
        try:
            await self._archives.complete(name, patience_s=0)
        except ApiError as error:
            status = await self._archives.status(name)
            return f"the copy may lack what {name} committed after about {utc_text(status.latest_ms)}: {error}"
        return ""
