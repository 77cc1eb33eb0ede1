"""Gives a task its uploaded folder, and the Python environment for that folder's requirements.

A node's *agent* starts the node's *tasks*. Before it does, it passes each task's `Launch` (its command, variables and files)
through steps such as `CodeStep`. This step only downloads the folder's archive. It then adds a `prepare` command, which runs
before the task's own command, and which unpacks, installs and builds. That command gets a `Request` in a variable.

A *lock* is the digest of a resolved list of requirements. *Artifacts* are finished builds and environments, which nodes share
through the agent's *exchange*. A specification that was promoted from another environment *pins* the artifacts to use. A
*managed* workload is one that Loggos itself provides, such as a database, and may bring its own Python programs. An *account* is
a separate Unix user, under which a node may run an application's tasks.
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

from loggos.databases.kinds import environment_part
from loggos.fleet.agent.serving_revisions import asset_options
from loggos.fleet.code.request import CACHES, CODE_VARIABLE, ENVIRONMENT, REQUEST_VARIABLE, Request
from loggos.fleet.code.toolchains import registry_settings
from loggos.fleet.managed.registry import MANAGED, managed_of
from loggos.fleet.runner.containers import SYSTEM_PATH
from loggos.fleet.runner.layout import Layout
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
    """Return a digest of each variable that users have set for a workload, by name. A build depends on these digests.

    For a secret, the digest covers only its name and version, so it reveals nothing. The credentials of package indexes are left
    out, because only the installer receives them.
    """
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
        self._variables = variables  # the node's environment variables; the installer gets some of them, and the task gets none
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
            kept_folders=environment_part(managed).KEPT_FOLDERS if managed.has_environment else {},
            python_path=launch.environment.get("PYTHONPATH", ""),
            build=spec.build,
            build_inputs=spec.build_inputs,
            build_only=spec.build_only,
            builds=str(self._environments.with_name("builds")),
            inputs=repr((spec.application, spec.secrets, spec.roles)),
        )
        # A drill is a temporary task that tests a database's backups by restoring a copy.
        is_drill = spec.session and spec.session.is_drill
        is_database = managed.has_environment and not is_drill and self._store.has_files()
        # Artifacts are shared for databases (if the cluster stores files) and for applications with uploaded code, which are
        # those with `downloads`.
        if self._exchange and (is_database or request.downloads):
            request = self._with_artifacts(request, task, spec, launch, self._exchange)
        variables = {"PYTHONPATH": self._variables.get("PYTHONPATH", ""), REQUEST_VARIABLE: json.dumps(request._asdict())}
        if managed.has_environment:
            # Compile at installation, because a managed workload's programs start often, and its user may be unable to cache
            # bytecode.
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
            # If a release waits for the task, the task must fail when its environment cannot be stored.
            must_store=_is_awaited(self._machine, task, spec.application),
            variables=variable_versions(spec, launch.environment.get("LOGGOS_COMMIT", "")) if spec.build else {},
            build_variables=spec.build_variables,
            rebuild=spec.code.rebuild if spec.code else 0,
            assets=asset_options(self._machine, task, self._agent.env.clock.wall_ms()),
        )

    def _installer_variables(self) -> dict[str, str]:
        """Return the node's settings for package indexes, and its PATH, on which the installer finds compilers and Pythons."""
        from loggos.fleet.code.installer import index_settings

        return {**index_settings(self._variables), "PATH": self._variables.get("PATH", os.defpath)}

    def _with_environment(self, launch: Launch, spec: WorkloadSpec, lock: str) -> Launch:
        """Return the launch with the Python environment of a lock activated.

        `prepare` also gets the locks that any kept specification still needs, so that it can delete the other environments.
        """
        from loggos.fleet.code.environments import LOCK_CHARS, Environments

        needed = {revision.spec.code.lock[:LOCK_CHARS] for revision in self._machine.revisions if revision.spec.code} - {""}
        for managed in MANAGED:
            if managed.has_environment and any(managed.describes(revision.spec) for revision in self._machine.revisions):
                needed.update(environment_part(managed).LOCK_PREFIXES)
        environments = Environments(self._environments)
        environment = environments.path(lock)
        pins = spec.code.pinned if spec.code else ()
        pinned = "".join(pin.sha256 for pin in pins if pin.kind == ENVIRONMENT)
        # An application normally gets an environment of its own. The path without its name is used in two cases. If the agent
        # cannot write to the cache, tasks run under accounts, each of which already has its own cache. And an environment that an
        # older Loggos has installed there stays in use, because that needs no package index.
        is_shared = not os.access(self._layout.cache, os.W_OK) or os.path.exists(environment)
        if spec.application and spec.code and (pinned or not is_shared):
            environment = environments.path(lock, spec.application, pinned)
        folders = launch.environment.get("PATH", os.defpath).split(os.pathsep)
        if spec.application:
            # Hide Loggos's own Python environment. Otherwise a program that the requirements lack would be found there.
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
    """Remove the download caches of applications that were deleted, until cancelled.

    An application's first image is built before the application exists, so its cache also stays while it has any workload.

    If tasks run under accounts, the agent sees no caches here. Each cache is then removed together with its account.
    """
    node_cache = Layout(Path(agent.section.directory)).cache
    kept: set[str] = set()
    has_changed = asyncio.Event()

    def owners() -> set[str]:
        return {*agent.machine.applications.keys(), *agent.machine.workloads_by_scope.counts()}

    def notice_change() -> None:
        if kept != owners():
            has_changed.set()

    agent.on_change.append(notice_change)
    while not await agent.catch_up():
        pass
    while True:
        has_changed.clear()
        kept = owners()
        for name in glob("*", root_dir=node_cache / CACHES):
            if name not in owners():
                from loggos.fleet.code.downloads import remove_cache

                await agent.env.loop.run_in_executor(None, remove_cache, node_cache, name)
        await has_changed.wait()
