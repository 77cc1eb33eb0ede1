"""The launch step that gives a task its uploaded folder, and the Python environment for that folder's requirements."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from loggos.fleet.runner.layout import Layout

if TYPE_CHECKING:
    from loggos.app.fleet.code_store import CodeStore
    from loggos.fleet.agent.context import AgentContext
    from loggos.fleet.runner.interface import Launch
    from loggos.fleet.table_rows import Task
    from loggos.fleet.workloads import WorkloadSpec


class CodeStep:
    """Downloads a task's archive, and leaves the rest to fleet/code/prepare.py, which runs as the task's user."""

    def __init__(self, context: AgentContext, store: CodeStore, variables: Mapping[str, str] = os.environ) -> None:
        self._machine = context.machine
        self._store = store
        self._variables = variables  # the node's, of which the build gets some and the task none
        self._environments = Layout(Path(context.section.directory)).cache / "environments"

    async def __call__(self, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Return the launch with its `prepare` command. Raises LaunchError."""
        if spec.code is None:
            return launch
        archive = await self._store.fetch(spec.code.archive)
        launch = replace(
            launch,
            archive=str(archive),
            prepare=(sys.executable, "-P", "-m", "loggos.fleet.code.prepare", str(archive), spec.code.archive),
            prepare_environment={"PYTHONPATH": self._variables.get("PYTHONPATH", "")},  # the node's, in place of the workload's
        )
        return self._with_environment(launch, spec.code.lock) if spec.code.lock else launch

    def _with_environment(self, launch: Launch, lock: str) -> Launch:
        from loggos.fleet.code.environments import LOCK_CHARS, Environments
        from loggos.fleet.code.installer import index_settings

        needed = {revision.spec.code.lock[:LOCK_CHARS] for revision in self._machine.revisions if revision.spec.code} - {""}
        environment = Environments(self._environments).path(lock)
        path = os.pathsep.join([str(environment / "bin"), launch.environment.get("PATH", os.defpath)])
        node_path = self._variables.get("PATH", os.defpath)  # on which uv and compilers are
        return replace(
            launch,
            prepare=(*launch.prepare, str(self._environments), lock, *sorted(needed)),
            prepare_environment={**launch.prepare_environment, **index_settings(self._variables), "PATH": node_path},
            environment={**launch.environment, "PATH": path, "VIRTUAL_ENV": str(environment)},
        )
