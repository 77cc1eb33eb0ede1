"""An agent's part in running images: it tells `apply` which nodes can run one, and which need no second pull.

At a launch, the agent downloads the archive, and the runner unpacks and runs it.
"""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from loggos.base.errors import LoggosError
from loggos.deployment.artifacts.endpoints import IMAGE_TARGETS, ForWorkload, ImageHost, ImageTargets
from loggos.fleet.agent.calls import Routes, require
from loggos.fleet.history.recorder import ask_all
from loggos.fleet.rules.constraints import admits, constraint_problem
from loggos.fleet.runner.client import RunnerClient
from loggos.fleet.runner.interface import ContainerSupport, Launch, RunnerUnavailableError
from loggos.fleet.runner.layout import Layout
from loggos.fleet.specs.workloads import Image, WorkloadSpec
from loggos.fleet.state.table_rows import Task
from loggos.node.api import Call, route_table, serve
from loggos.operations.code_store import CodeStore
from loggos.protocols.api.rights import FleetRight

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.operations.code_store import CodeStore

HOST: Final = "image.host"  # the request between agents
_OF_THE_HOST: Final = ("PATH", "LANG")  # a container has the image's, unless the workload sets them
_OF_PYTHON: Final = ("PYTHONPATH", "PYTHONHOME")  # `prepare` needs the node's, even if the workload sets them


class ImageApi:
    """Serves `routes`."""

    def __init__(self, context: Agent, store: CodeStore) -> None:
        self._context = context
        self._store = store
        self.routes: Routes = route_table(serve(IMAGE_TARGETS, self._targets))
        context.answer(HOST, bool, self._answer_host)

    async def _answer_host(self, _: bool) -> ImageHost:
        support = ContainerSupport()
        with suppress(RunnerUnavailableError):  # also a runner that is too old; a start that fails there says why
            support = await RunnerClient(self._context.section.directory, may_start=False).container_support()
        return ImageHost(_platform(), support)

    async def _targets(self, call: Call, arguments: ForWorkload) -> ImageTargets:
        context = self._context
        spec = arguments.spec
        require(context.access, call, FleetRight.DEPLOY, spec.name)
        is_valid = not any(map(constraint_problem, spec.constraints))
        nodes = sorted(node.node for node in context.machine.nodes if is_valid and admits(node, spec))
        answers, _ = await ask_all(context, lambda node: context.ask(node, HOST, True, ImageHost))
        hosts = {node: answers[node] for node in nodes if node in answers}
        images = dict.fromkeys(each.spec.image for each in reversed(context.machine.revisions_of(spec.name)))
        pulled = [image for image in images if image and image.reference and await self._is_stored(image)]
        return ImageTargets(_platform(), hosts, len(hosts) == len(nodes), pulled)

    async def _is_stored(self, image: Image) -> bool:
        try:
            return await self._store.in_thread(lambda archives: archives.has(image.sha256, image.size_bytes))
        except (OSError, LoggosError):
            return False  # the upload reports it


def _platform() -> str:
    from loggos.fleet.images.archive import host_platform  # an agent without images does not import tarfile

    return host_platform()


class ImageStep:
    """A `LaunchStep`. `directory` is the runner's."""

    def __init__(self, directory: str, store: CodeStore) -> None:
        self._bundles = Layout(Path(directory)).cache / "images"
        self._store = store

    async def __call__(self, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Return the launch with its bundle and the command that unpacks it. Raises LaunchError."""
        if spec.image is None:
            return launch
        archive = await self._store.fetch(spec.image.sha256)
        bundle = str(self._bundles / spec.image.sha256)
        dropped = set(_OF_THE_HOST) - dict(spec.environment).keys()
        return replace(
            launch,
            bundle=bundle,
            image_port=spec.image_port,
            archive=str(archive),
            prepare=(sys.executable, "-P", "-m", "loggos.fleet.images", str(archive), bundle),
            prepare_environment={name: os.environ.get(name, "") for name in _OF_PYTHON},
            environment={name: value for name, value in launch.environment.items() if name not in dropped},
        )
