"""The launch step that gives a task its uploaded folder, and the Python environment for that folder's requirements."""

from __future__ import annotations

import json
import os
import sys
import sysconfig
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from loggos.fleet.code.request import CODE_VARIABLE, REQUEST_VARIABLE, Request
from loggos.fleet.managed.registry import MANAGED, managed_of
from loggos.fleet.runner.containers import SYSTEM_PATH
from loggos.fleet.runner.layout import Layout

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.runner.interface import Launch
    from loggos.fleet.table_rows import Task
    from loggos.fleet.workloads import WorkloadSpec
    from loggos.operations.workloads.code_store import CodeStore


class CodeStep:
    """Downloads a task's archive, and leaves the rest to fleet/code/prepare.py, which runs as the task's user."""

    def __init__(self, context: Agent, store: CodeStore, variables: Mapping[str, str] = os.environ) -> None:
        self._machine = context.machine
        self._store = store
        self._variables = variables  # the node's, of which the installer gets some and the task none
        self._layout = Layout(Path(context.section.directory))
        self._environments = self._layout.cache / "environments"

    async def __call__(self, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Return the launch with its `prepare` command. Raises LaunchError."""
        managed = managed_of(spec)
        code = managed.environment_part().provide_code(self._layout.downloads) if managed.has_environment else spec.code
        if code is None:
            return launch
        archive = await self._store.fetch(code.archive)
        request = Request(
            installer=self._installer_variables() if code.lock else {},
            python_path=launch.environment.get("PYTHONPATH", ""),
            build=spec.build,
            builds=str(self._environments.with_name("builds")),
            inputs=repr((spec.application, spec.secrets, spec.roles)),
        )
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

    def _installer_variables(self) -> dict[str, str]:
        from loggos.fleet.code.installer import index_settings

        return {**index_settings(self._variables), "PATH": self._variables.get("PATH", os.defpath)}  # for compilers and Pythons

    def _with_environment(self, launch: Launch, spec: WorkloadSpec, lock: str) -> Launch:
        from loggos.fleet.code.environments import LOCK_CHARS, Environments

        needed = {revision.spec.code.lock[:LOCK_CHARS] for revision in self._machine.revisions if revision.spec.code} - {""}
        for managed in MANAGED:
            if managed.has_environment and any(managed.describes(revision.spec) for revision in self._machine.revisions):
                needed.update(managed.environment_part().LOCK_PREFIXES)
        environment = Environments(self._environments).path(lock)
        folders = launch.environment.get("PATH", os.defpath).split(os.pathsep)
        if spec.application:  # Otherwise a program that its requirements lack would be the node's, with the node's packages.
            own = {os.path.dirname(sys.executable), sysconfig.get_path("scripts")} - set(SYSTEM_PATH.split(os.pathsep))
            folders = [folder for folder in folders if folder not in own]
        path = os.pathsep.join([str(environment / "bin"), *folders])
        work = self._layout.secrets(launch.task).with_name("work")
        return replace(
            launch,
            prepare=(*launch.prepare, str(self._environments), lock, *sorted(needed)),
            environment={**launch.environment, "PATH": path, "VIRTUAL_ENV": str(environment), CODE_VARIABLE: str(work)},
        )
