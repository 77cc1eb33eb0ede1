"""Checks a submission against what only the nodes know: their ports, and the runners and proxies that outlived an upgrade.

A proxy keeps trying the port of a TCP route, so it would take that of a node or a replica while this restarts. A runner or proxy
of 0.7.0 ignores what it does not know. A node that does not respond is not checked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.base.addresses import address_parts
from loggos.fleet.api.admission import require_rights
from loggos.fleet.api.apply_checks import Verdict
from loggos.fleet.api.references import reference_warnings
from loggos.fleet.api.relay_tls import with_relay_tls
from loggos.fleet.api.views import Refusal, Submission
from loggos.fleet.fleet_file.levels import later_setting
from loggos.fleet.history.recorder import ask_all
from loggos.fleet.managed.registry import built_in, is_database, managed_of
from loggos.fleet.runner.protocol import ENCRYPTING_PORTS
from loggos.fleet.specs.levels import SPEC_LEVEL
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.protocols.routes import split_route

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.api.endpoints.workloads import Submit
    from loggos.fleet.runner.client import RunnerClient
    from loggos.node.api import Call

FACTS: Final = "node.facts"  # the request between agents
_RUNNER_ADVICE: Final = "restart the runner, as `sudo loggos restart` does"
_PROXY_ADVICE: Final = "run `loggos fleet restart proxy`"


class NodeFacts(msgspec.Struct, frozen=True):
    """One node's reply."""

    ports: tuple[int, ...]
    task_ports: tuple[int, int]
    has_older_runner: bool
    has_older_proxy: bool
    knows_route_options: bool = False
    has_encrypting_ports: bool = False
    knows_overload_options: bool = False


class NodeChecks:
    """The checks of one agent. A submission that 0.7.0 would understand causes no message."""

    def __init__(
        self,
        agent: Agent,
        runner: RunnerClient,
        has_older_proxy: Callable[[], bool],
        knows_route_options: Callable[[], bool],
        knows_overload_options: Callable[[], bool],
    ) -> None:
        self._agent = agent
        self._runner = runner
        self._has_older_proxy = has_older_proxy
        self._knows_route_options = knows_route_options
        self._knows_overload_options = knows_overload_options
        agent.answer(FACTS, bool, self._facts)

    async def _facts(self, _: bool) -> NodeFacts:
        config, section = self._agent.config, self._agent.section
        ports = [config.ports.zookeeper, config.ports.console, config.own_address[1], section.port, section.proxy_port]
        ports += [config.console.port] if config.console else []
        addresses = [one.at for each in self._agent.members.registrations if each.node == config.id for one in each.addresses]
        registered_ports = (address_parts(address)[1] for address in addresses)
        ports += [int(port) for port in registered_ports if port.isdecimal()]
        return NodeFacts(
            tuple(ports),
            section.task_ports,
            has_older_runner=await self._runner.is_older(),
            has_older_proxy=self._has_older_proxy(),
            knows_route_options=self._knows_route_options(),
            has_encrypting_ports=ENCRYPTING_PORTS in await self._runner.features(),
            knows_overload_options=self._knows_overload_options(),
        )

    async def check_apply(self, call: Call, arguments: Submit) -> Verdict:
        """Refuse what some node cannot run, and warn of what one would ignore. Mark the workloads that get TLS from the relay."""
        agent = self._agent
        specs = [spec for spec in arguments.specs if later_setting(spec)] if agent.log.level >= SPEC_LEVEL else []
        for spec in specs:
            require_rights(agent.access, call, spec)
        nodes = (await ask_all(agent, lambda node: agent.ask(node, FACTS, True, NodeFacts)))[0] if specs else {}
        runner = _older("runner", [node for node, facts in nodes.items() if facts.has_older_runner])
        proxy = _older("proxy", [node for node, facts in nodes.items() if facts.has_older_proxy])
        if refusals := [each for spec in specs for each in (*_taken_ports(spec, nodes), *unsupported(spec, runner, proxy))]:
            return Verdict(arguments.specs, refusals=tuple(refusals))
        without_ports = sorted(node for node, facts in nodes.items() if not facts.has_encrypting_ports)
        marked = with_relay_tls(agent.machine, arguments.specs, is_supported=not without_ports)
        withheld = list(self._withheld_tls(arguments.specs, marked, without_ports))  # before the revisions are added

        def warnings_for(submission: Submission) -> tuple[str, ...]:
            replaces_proxy = any(built_in(each.name).serves_routes and each.action == "updated" for each in submission.workloads)
            unknown = [] if submission.refusals else reference_warnings(agent.machine, arguments.specs)
            older = _warnings(specs, runner, "" if replaces_proxy else proxy)
            ignored = () if replaces_proxy else ignored_options(specs, nodes)
            return (*older, *ignored, *withheld, *unknown)

        return Verdict(marked, warnings_for=warnings_for)

    def _withheld_tls(self, given: Sequence[WorkloadSpec], marked: Sequence[WorkloadSpec], nodes: Sequence[int]) -> Iterator[str]:
        """Yield a warning if workloads must use TLS themselves only because of these nodes."""
        if not nodes or self._agent.access.secrets is None:
            return
        wanted = with_relay_tls(self._agent.machine, given, is_supported=True)
        if names := [spec.name for spec in wanted if spec not in marked]:
            cause = f"the runner of node {nodes[0]} was started before Loggos 0.24.0"
            effect = f"the clients in {', '.join(names)} must set up TLS themselves"
            yield f"{cause}, so {effect}: upgrade the node, {_RUNNER_ADVICE}, and apply a change to their code or env"


def _older(process: str, nodes: Sequence[int]) -> str:
    if not nodes:
        return ""
    noun = "nodes" if len(nodes) > 1 else "node"
    return f"the {process} of {noun} {', '.join(map(str, sorted(nodes)))} was started by Loggos 0.7.0"


def _taken_ports(spec: WorkloadSpec, nodes: Mapping[int, NodeFacts]) -> Iterator[Refusal]:
    for port in filter(None, (split_route(route).port for route in spec.routes)):
        for node, facts in sorted(nodes.items()):
            first, last = facts.task_ports
            if port in facts.ports or first <= port <= last:
                what = "own ports" if port in facts.ports else f"ports for tasks, {first} to {last}"
                yield Refusal(spec.name, "route", f"port {port} is among node {node}'s {what}: choose another")
                break


def unsupported(spec: WorkloadSpec, runner: str, proxy: str) -> Iterator[Refusal]:
    """Yield a refusal for what older processes cannot do. `runner` and `proxy` describe those, if there are any."""
    key = next((key for key in ("volumes", "ports", "uses") if getattr(spec, key)), "")
    if runner and key:
        yield Refusal(spec.name, "" if is_database(spec) else key, f"{runner}, and has no volumes or addresses: {_RUNNER_ADVICE}")
    if proxy and any(route.path or route.port for route in map(split_route, spec.routes)):
        yield Refusal(spec.name, "route", f"{proxy}, and has no path or TCP routes: {_PROXY_ADVICE}")
    if proxy and spec.bucket_url:
        yield Refusal(spec.name, "bucket_url", f"{proxy}, and serves no buckets: {_PROXY_ADVICE}")
    if runner and spec.tls and spec.tls.acme:
        yield Refusal(spec.name, "acme", f"{runner}, and cannot deliver certificates: {_RUNNER_ADVICE}")


def ignored_options(specs: Sequence[WorkloadSpec], nodes: Mapping[int, NodeFacts]) -> Iterator[str]:
    """Yield a warning for each proxy that has outlived an upgrade, and does not know the options of these routes."""
    for node, facts in sorted(nodes.items()):
        if not facts.knows_route_options and any(spec.is_sticky or spec.rate or spec.redirected for spec in specs):
            effect = "it ignores sticky, rate_limit and redirect_from"
            yield f"the proxy of node {node} was started before Loggos 0.23.0, so {effect}: {_PROXY_ADVICE}"
        if not facts.knows_overload_options and any(spec.password for spec in specs):
            effect = "it answers a service that has a password with 503"
            yield f"the proxy of node {node} was started before Loggos 0.24.0, so {effect}: {_PROXY_ADVICE}"
        if not facts.knows_overload_options and any(spec.concurrency > 0 for spec in specs):
            effect = "it has no queue, and ignores concurrency"
            yield f"the proxy of node {node} was started before Loggos 0.24.0, so {effect}: {_PROXY_ADVICE}"


def _warnings(specs: Sequence[WorkloadSpec], runner: str, proxy: str) -> Iterator[str]:
    for spec in specs:
        yield from managed_of(spec).warnings(spec)
    if runner and any(spec.application or spec.stop_signal or spec.image for spec in specs):
        yield f"{runner}, so it stops every process of a task with SIGTERM, and isolates no application: {_RUNNER_ADVICE}"
    if proxy and any(spec.routes for spec in specs):
        yield f"{proxy}, so it ignores limits and the owners of hosts, and its 5xx revert nothing: {_PROXY_ADVICE}"
