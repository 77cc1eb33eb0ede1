"""Asks the nodes whether they have what workloads need, before a change is stored. Nothing restarts if they do not.

Every node that may run a workload must have its needs, or a fail-over or a move would break it. A node that does not answer, such
as one of an earlier release, refuses nothing: the result has a warning that its part is unknown.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from loggos.base.errors import LoggosError
from loggos.databases.kinds import needs_part
from loggos.deployment.artifacts.endpoints import CODE_PYTHON, WantedPython
from loggos.deployment.needs.examination import Machine, limit_s
from loggos.deployment.needs.programs import is_checked, programs_of
from loggos.fleet.agent.calls import Routes, require
from loggos.fleet.agent.needs import EXAMINE, Containers, Database, DatabaseTools, Examination, Lack, Need, Python
from loggos.fleet.api.views import Refusal, Submission
from loggos.fleet.history.recorder import ask_all
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.rules.constraints import admits, constraint_problem
from loggos.fleet.specs.workloads import Code, WorkloadSpec
from loggos.node.api import Call, route_table, serve
from loggos.protocols.api.released_errors import is_unknown_call
from loggos.protocols.api.rights import FleetRight

if TYPE_CHECKING:
    from pathlib import Path

    from loggos.fleet.agent.managed_parts import Host
    from loggos.fleet.state.tables import FleetTables
    from loggos.operations.code_store import CodeStore

LOCK_BYTES_MAX: Final = 16 << 20  # far more than the hashes of a thousand packages
HEAD_START_S: Final = 1.0  # of the first node that asks a package index
TRANSFER_S: Final = 1.0  # for a request and its reply, beyond the examination


class Demand(NamedTuple):
    """A workload's need. `key` is the fleet file's. If the nodes share its result, as that of a build, one node suffices."""

    workload: str
    key: str
    need: Need
    nodes: tuple[int, ...]
    is_shared: bool = False


class NeedsCheck:
    """Checks changes that this agent receives, and answers other agents for `machine`."""

    def __init__(self, host: Host, store: CodeStore, machine: Machine) -> None:
        self._host = host
        self._agent = host.agent
        self._store = store
        self.routes: Routes = route_table(serve(CODE_PYTHON, self._check_python))
        self._agent.answer(EXAMINE, list[Need], machine.examine)

    async def __call__(self, specs: Sequence[WorkloadSpec]) -> Submission:
        """Return the refusals and the warnings for valid specifications, which the caller may deploy. Raises ApiError."""
        demands: list[Demand] = []
        for spec in specs:
            nodes = eligible_nodes(self._agent.machine, spec)
            if managed_of(spec).is_database:
                demands += await self._of_database(spec, nodes)
            else:
                demands += _of_commands(spec, nodes)
        return await self._ask(demands)

    async def _of_database(self, spec: WorkloadSpec, nodes: tuple[int, ...]) -> list[Demand]:
        tables, managed = self._agent.machine, managed_of(spec)
        if managed.source(spec):  # Nothing may keep a restore from starting. It reports the modules that it runs without.
            return []
        demands = [Demand(spec.name, "", Database(await needs_part(managed).as_started(self._host, spec)), nodes)]
        of_its_kind = (row for row in tables.workloads if managed.describes(tables.spec_of(row)))
        has_run = bool(tables.volumes_of(spec.name)) or any(row.stable for row in of_its_kind)
        if managed.has_environment and not has_run:  # Afterwards the cluster has the tools.
            demands.append(Demand(spec.name, "", DatabaseTools(spec), nodes, is_shared=True))
        return demands

    async def _check_python(self, call: Call, wanted: WantedPython) -> Submission:
        """Check the Python of a workload's folder. Only the client knows it, because it is in the folder's lock."""
        spec, tables = wanted.spec, self._agent.machine
        require(self._agent.access, call, FleetRight.DEPLOY, spec.name)
        workload = tables.workloads.get(spec.name)
        stable = tables.revisions.get((spec.name, workload.stable)) if workload else None
        code = stable.spec.code if stable else None
        if (code is not None and code.lock == wanted.lock) or any(map(constraint_problem, spec.constraints)):
            return Submission()
        result = await self._ask([Demand(spec.name, "python", Python(wanted.requests), eligible_nodes(tables, spec))])
        # A Python that a task has downloaded is in the cache of its account, which the agent cannot read.
        if result.refusals and code is not None and await self._python_of(code) == wanted.requests:
            return Submission()
        return result

    async def _python_of(self, code: Code) -> tuple[str, ...]:
        try:
            archive = await self._store.fetch(code.archive)
        except (LoggosError, OSError):
            return ()
        return await self._agent.env.loop.run_in_executor(None, _locked_python, archive)

    async def _ask(self, demands: Sequence[Demand]) -> Submission:
        of_index = [demand for demand in demands if isinstance(demand.need, DatabaseTools)]
        others = [demand for demand in demands if demand not in of_index]
        results = await asyncio.gather(self._ask_all(others), *map(self._ask_until_met, of_index))
        refusals = tuple(refusal for result in results for refusal in result.refusals)
        warnings = dict.fromkeys(warning for result in results for warning in result.warnings)
        return Submission(refusals=refusals, warnings=tuple(warnings))

    async def _ask_all(self, demands: Sequence[Demand]) -> Submission:
        if not demands:
            return Submission()
        return judge(demands, *await ask_all(self._agent, partial(self._examine, demands)))

    async def _ask_until_met(self, demand: Demand) -> Submission:
        """Ask about a shared need until one node has it. The first node starts early, which usually spares the others."""

        async def ask(node: int) -> dict[Need, Examination]:
            if node in demand.nodes[1:]:
                await asyncio.sleep(HEAD_START_S)
            reply = await self._examine([demand], node)
            if any(not (result.lacks or result.unknown) for result in reply.values()) and not waiting.expired():
                waiting.reschedule(0)
            return reply

        with suppress(TimeoutError):
            async with asyncio.timeout(None) as waiting:
                return judge([demand], *await ask_all(self._agent, ask))
        return Submission()

    async def _examine(self, demands: Sequence[Demand], node: int) -> dict[Need, Examination]:
        needs = list(dict.fromkeys(demand.need for demand in demands if node in demand.nodes))
        if not needs:
            return {}
        results = await self._agent.ask(node, EXAMINE, needs, list[Examination], limit_s(needs) + TRANSFER_S)
        return dict(zip(needs, results, strict=True))


def _locked_python(archive: Path) -> tuple[str, ...]:
    """Return the version specifiers in an archive's lock, or none if it has no readable lock."""
    import tarfile

    from loggos.fleet.code.archive import LOCK_NAME
    from loggos.fleet.code.lock import Lock

    with suppress(OSError, KeyError, ValueError, TypeError, tarfile.TarError), tarfile.open(archive, "r:") as opened:
        if file := opened.extractfile(LOCK_NAME):
            return Lock.parse(file.read(LOCK_BYTES_MAX).decode()).python
    return ()


def _of_commands(spec: WorkloadSpec, nodes: tuple[int, ...]) -> Iterator[Demand]:
    """Yield the needs of a user's own workload."""
    if not is_checked(spec):
        return
    if spec.image is not None:
        yield Demand(spec.name, "image", Containers(), nodes)
    for program in programs_of(spec, spec.command):
        yield Demand(spec.name, "command", program, nodes)
    builds = spec.code is not None and not spec.code.pinned  # A promotion brings the result of the build.
    for builder in programs_of(spec, spec.build if builds else ()):
        yield Demand(spec.name, "build", builder, nodes, is_shared=True)


def eligible_nodes(tables: FleetTables, spec: WorkloadSpec) -> tuple[int, ...]:
    """Return the nodes that may run a workload, now or after a failure. A node that is down counts, since it may return."""
    with_volumes = {volume.node for volume in tables.volumes_of(spec.name)}
    wanted = spec.resources
    nodes = []
    for node in tables.nodes:
        offer = node.offer
        is_large = offer.cpu_milli >= wanted.cpu_milli and offer.memory_mib >= wanted.memory_mib and offer.gpus >= wanted.gpus
        is_kept_out = node.is_draining and node.node not in with_volumes
        if admits(node, spec) and is_large and not is_kept_out:
            nodes.append(node.node)
    return tuple(sorted(nodes))


def judge(demands: Sequence[Demand], replies: Mapping[int, Mapping[Need, Examination]], silent: Mapping[int, str]) -> Submission:
    """Return the refusals and the warnings for the nodes' replies. `silent` says why each other node has not replied."""
    refusals: dict[tuple[str, str, str], Refusal] = {}
    unknown: dict[tuple[int, str], list[str]] = {}  # the workloads, by node and reason
    for demand in demands:
        results = {
            node: replies[node][demand.need] if node in replies else Examination(unknown=_why_silent(silent[node]))
            for node in demand.nodes
        }
        able = [node for node, result in results.items() if not (result.lacks or result.unknown)]
        if demand.is_shared and able:
            continue
        undecided = {node: result.unknown for node, result in results.items() if result.unknown}
        for node_and_reason in undecided.items():
            unknown.setdefault(node_and_reason, []).append(demand.workload)
        if not (demand.is_shared and undecided):
            for refusal in _refusals(demand, results, has_able_node=bool(able)):
                # Workloads often share a build, which is one line of the file.
                refusals.setdefault(("" if refusal.key == "build" else refusal.name, refusal.key, refusal.reason), refusal)
    warnings = (
        f"it is unknown whether node {node} has the programs for {', '.join(dict.fromkeys(workloads))}: {reason}"
        for (node, reason), workloads in sorted(unknown.items())
    )
    return Submission(refusals=tuple(refusals.values()), warnings=tuple(warnings))


def _why_silent(reason: str) -> str:
    return "it runs an earlier release of Loggos" if is_unknown_call(reason) else reason


def _refusals(demand: Demand, results: Mapping[int, Examination], *, has_able_node: bool) -> Iterator[Refusal]:
    lacking: dict[Lack, list[int]] = {}
    for node, result in results.items():
        for lack in result.lacks:
            lacking.setdefault(lack, []).append(node)
    for lack, nodes in lacking.items():
        who = f"nodes {', '.join(map(str, nodes))} report" if len(nodes) > 1 else f"node {nodes[0]} reports"
        reason = f"{who}: {lack.reason}"
        if has_able_node:
            constraints = ", ".join(f'"node != {node}"' for node in nodes)
            reason += f". A fail-over or a move could put {demand.workload} there, unless you add constraints = [{constraints}]"
        yield Refusal(demand.workload, lack.key or demand.key, reason)
    versions = {node: result.version for node, result in results.items() if result.version}
    if len(set(versions.values())) > 1:
        choices = ", ".join(f"{version} on node {node}" for node, version in versions.items())
        reason = f"the newest installed versions differ ({choices}): set `version` to one that every node has"
        yield Refusal(demand.workload, "version", reason)
