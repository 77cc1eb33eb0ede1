"""The launch step that gives a task its uploaded folder, and the Python environment for that folder's requirements.

The agent only downloads the archive. It then adds a `prepare` command to the task's launch, which runs before the task's own
command, and which unpacks, installs and builds. That command gets its instructions as a `Request` in a variable.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import sys
import sysconfig
from collections.abc import Mapping
from dataclasses import replace
from glob import glob
from pathlib import Path
from typing import TYPE_CHECKING, Final

from loggos.fleet.agent.managed_parts import environment_part
from loggos.fleet.agent.serving_revisions import asset_options
from loggos.fleet.code.request import CACHES, CODE_VARIABLE, ENVIRONMENT, REQUEST_VARIABLE, Request
from loggos.fleet.code.toolchains import registry_settings
from loggos.fleet.managed.registry import MANAGED, managed_of
from loggos.fleet.runner.containers import SYSTEM_PATH
from loggos.fleet.runner.layout import Layout
from loggos.fleet.specs.levels import RELEASES_LEVEL
from loggos.fleet.specs.uses import expand
from loggos.fleet.state.applications import INSTALLER_PREFIX, ReleaseState, prefix_of

if TYPE_CHECKING:
    from loggos.deployment.artifacts.artifact_exchange import ArtifactExchange
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.runner.interface import Launch
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.fleet.state.table_rows import Task
    from loggos.fleet.state.tables import FleetTables
    from loggos.operations.code_store import CodeStore

_VERSION_DIGITS: Final = 32  # of a variable's digest


def variable_versions(spec: WorkloadSpec, commit: str) -> dict[str, str]:
    """Return the variables that users have set for a workload, each with a text that changes with it and reveals no secret."""
    values = dict(spec.environment)
    if commit:
        values["LOGGOS_COMMIT"] = commit
    for secret in spec.secrets:
        values[secret.variable or secret.name.removeprefix(prefix_of(spec.application))] = f"{secret.name} {secret.version}"
    names = (name for name in values if not name.startswith(INSTALLER_PREFIX))
    return {name: hashlib.sha256(expand(values[name], values).encode()).hexdigest()[:_VERSION_DIGITS] for name in names}


def _is_awaited(tables: FleetTables, task: Task, application: str) -> bool:
    """Return whether an unfinished release, other than one that restores an earlier release, includes the task's revision."""
    for release in tables.releases_of(application):
        is_unfinished = release.state <= ReleaseState.ROLLING and not release.restores
        if is_unfinished and (task.workload, task.revision) in release.members:
            return True
    return False


class CodeStep:
    """Downloads a task's archive, and leaves the rest to fleet/code/prepare.py, which runs as the task's user."""

    def __init__(
        self,
        context: Agent,
        store: CodeStore,
        variables: Mapping[str, str] = os.environ,
        exchange: ArtifactExchange | None = None,
    ) -> None:
        self._agent = context
        self._exchange = exchange
        self._machine = context.machine
        self._store = store
        self._variables = variables  # the node's, of which the installer gets some and the task none
        self._layout = Layout(Path(context.section.directory))
        self._environments = self._layout.cache / "environments"

    async def __call__(self, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Return the launch with its `prepare` command. Raises LaunchError."""
        managed = managed_of(spec)
        code = environment_part(managed).provide_code(self._layout.downloads) if managed.has_environment else spec.code
        if code is None:
            return launch
        archive = await self._store.fetch(code.archive)
        request = Request(
            registries=registry_settings(self._variables) if spec.build else {},
            downloads=str(self._layout.cache / CACHES / spec.application) if spec.application and spec.code else "",
            installer=self._installer_variables() if code.lock else {},
            python_path=launch.environment.get("PYTHONPATH", ""),
            build=spec.build,
            builds=str(self._environments.with_name("builds")),
            inputs=repr((spec.application, spec.secrets, spec.roles)),
        )
        is_drill = spec.session and spec.session.is_drill
        is_database = managed.has_environment and not is_drill and self._store.has_files()
        if self._exchange and self._agent.log.level >= RELEASES_LEVEL and (is_database or request.downloads):
            request = self._with_artifacts(request, task, spec, launch, self._exchange)
        variables = {"PYTHONPATH": self._variables.get("PYTHONPATH", ""), REQUEST_VARIABLE: json.dumps(request._asdict())}
        if managed.has_environment:  # Its programs start often, and its user may be unable to cache bytecode.
            variables["UV_COMPILE_BYTECODE"] = "1"
        launch = replace(
            launch,
            archive=str(archive),
            prepare=(sys.executable, "-P", "-m", "loggos.fleet.code.prepare", str(archive), code.archive),
            prepare_environment={**launch.prepare_environment, **variables},
        )
        return self._with_environment(launch, spec, code.lock) if code.lock else launch

    def _with_artifacts(
        self, request: Request, task: Task, spec: WorkloadSpec, launch: Launch, exchange: ArtifactExchange
    ) -> Request:
        """Return the request with what lets `prepare` fetch and store builds and environments through the agent."""
        from loggos.fleet.code.link import own_network

        return request._replace(
            agent=exchange.address,
            agent_user=os.geteuid(),
            agent_network=own_network(),
            ticket=exchange.ticket(task),
            must_store=_is_awaited(self._machine, task, spec.application),
            variables=variable_versions(spec, launch.environment.get("LOGGOS_COMMIT", "")) if spec.build else {},
            build_variables=spec.build_variables,
            rebuild=spec.code.rebuild if spec.code else 0,
            assets=asset_options(self._machine, task, self._agent.env.clock.wall_ms()),
        )

    def _installer_variables(self) -> dict[str, str]:
        from loggos.fleet.code.installer import index_settings

        return {**index_settings(self._variables), "PATH": self._variables.get("PATH", os.defpath)}  # for compilers and Pythons

    def _with_environment(self, launch: Launch, spec: WorkloadSpec, lock: str) -> Launch:
        """Return the launch with the Python environment of a lock file. `prepare` also learns which ones are still needed."""
        from loggos.fleet.code.environments import LOCK_CHARS, Environments

        needed = {revision.spec.code.lock[:LOCK_CHARS] for revision in self._machine.revisions if revision.spec.code} - {""}
        for managed in MANAGED:
            if managed.has_environment and any(managed.describes(revision.spec) for revision in self._machine.revisions):
                needed.update(environment_part(managed).LOCK_PREFIXES)
        environments = Environments(self._environments)
        environment = environments.path(lock)
        pins = spec.code.pinned if spec.code else ()
        pinned = "".join(pin.sha256 for pin in pins if pin.kind == ENVIRONMENT)
        # An account has a cache of its own. What was installed before an upgrade stays in use, because it needs no index.
        is_shared = not os.access(self._layout.cache, os.W_OK) or os.path.exists(environment)
        if spec.application and spec.code and (pinned or not is_shared):
            environment = environments.path(lock, spec.application, pinned)
        folders = launch.environment.get("PATH", os.defpath).split(os.pathsep)
        if spec.application:  # Otherwise a program that its requirements lack would be the node's, with the node's packages.
            of_node = {os.path.dirname(sys.executable), sysconfig.get_path("scripts")} - set(SYSTEM_PATH.split(os.pathsep))
            folders = [folder for folder in folders if folder not in of_node]
        path = os.pathsep.join([str(environment / "bin"), *folders])
        work = self._layout.secrets(launch.task).with_name("work")
        return replace(
            launch,
            prepare=(*launch.prepare, str(self._environments), lock, *sorted(needed)),
            environment={**launch.environment, "PATH": path, "VIRTUAL_ENV": str(environment), CODE_VARIABLE: str(work)},
        )


async def keep_removing_caches(agent: Agent) -> None:
    """Remove the caches of applications that are gone. If tasks have accounts, the agent sees none, and they go with those."""
    node_cache = Layout(Path(agent.section.directory)).cache
    applications = agent.machine.applications
    kept: set[str] = set()
    has_changed = asyncio.Event()

    def notice_change() -> None:
        if kept != applications.keys():
            has_changed.set()

    agent.on_change.append(notice_change)
    while not await agent.catch_up():
        pass
    while True:
        has_changed.clear()
        kept = set(applications.keys())
        for name in glob("*", root_dir=node_cache / CACHES):
            if name not in applications:
                from loggos.fleet.code.downloads import remove_cache

                await agent.env.loop.run_in_executor(None, remove_cache, node_cache, name)
        await has_changed.wait()
