"""Checks F12 and F13 against what the runners ran, and what the developer sent.

The tables supply only the claims that a user sees: which releases have ended, which was done last, and whether all is stopped.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from loggos.fleet.rules.releases import specs_of
from loggos.fleet.runner.interface import LastExit
from loggos.fleet.specs.workloads import Kind, WorkloadSpec
from loggos.fleet.state.applications import AppRelease, ReleaseState
from loggos.sim.checkers.history import Violation
from tests.fleet.simulation.checker import Checker
from tests.fleet.simulation.ledger import Ledger
from tests.fleet.simulation.node import SimMachine
from tests.fleet.simulation.proxy import Proxy
from tests.fleet.simulation.releases.user import BEAT, COMMAND, DIGEST, SHOP, Developer
from tests.fleet.simulation.runner import FINISH_JOBS, SERVE, WRONG, Process

Replicas = list[tuple[str, ...]]  # the service, program, code and secret of each, sorted


def replicas_of(specs: Iterable[WorkloadSpec], secret: str) -> Replicas:
    return sorted((spec.name, *spec.command, secret) for spec in specs if spec.kind is Kind.SERVICE for _ in range(spec.count))


class ReleaseChecker(Checker):
    EXCLUSIVE = (COMMAND.name, BEAT.name, DIGEST.name)

    def __init__(
        self, ledger: Ledger, sites: Mapping[int, SimMachine], proxies: Mapping[int, Proxy], developer: Developer
    ) -> None:
        super().__init__(ledger, sites, proxies)
        self._developer = developer
        self._executions: Counter[tuple[str, str]] = Counter()  # of the release command, by code and secret
        self._succeeded: set[tuple[str, str]] = set()
        self._good: Replicas = []

    def running(self) -> Replicas:
        return sorted((each.launch.name, *each.launch.command, each.secret) for each in self.alive() if each.launch.restarts)

    def check_process(self, step: str, process: Process) -> Iterator[Violation]:
        yield from super().check_process(step, process)
        launch = process.launch
        code = launch.command[1]
        version = (code, process.secret)
        if launch.name != COMMAND.name:
            has_command = any(file.command for file in self._developer.files if file.code == code)
            if step == "started" and has_command and version not in self._succeeded:
                yield Violation("early", f"task {launch.task} of {launch.name} runs {version}, whose command has not succeeded")
        elif step == "executed":
            self._executions[version] += 1
            if self._executions[version] > (asked := self._times_asked(*version)):
                yield Violation("repeated", f"task {launch.task} runs the command of {version} beyond its {asked} requests")
        elif step == "exited" and process.status.exit == LastExit("exited", 0):
            self._succeeded.add(version)

    def _times_asked(self, code: str, secret: str) -> int:
        """Count the committed requests for either, from the one that brought them together. A retry may commit twice."""
        requests = ["", *map(self._developer.requests.get, self._ledger.commands.values())]
        first = max(requests.index(code), requests.index(secret))
        return sum(each in (code, secret) for each in requests[first:])

    def check_done(self, release: AppRelease) -> Iterator[Violation]:
        """Take note of a release that is reported as done. It must be one whole file that works."""
        machine = self._ledger.machine
        specs = specs_of(machine, release)
        secret = "".join(machine.secrets[each.name, each.version].sealed.decode() for each in specs[0].secrets)
        self._good = replicas_of(specs, secret)
        if secret.startswith(WRONG) or any(program not in (SERVE, FINISH_JOBS) for _, program, *_ in self._good):
            yield Violation("unproven", f"release {release.number} is done with {self._good}")
        if all(replicas_of(file.specs(), secret) != self._good for file in self._developer.files):
            yield Violation("mixed", f"release {release.number} has {self._good}, which nobody has applied")

    def shortfalls(self) -> Iterator[str]:
        yield from super().shortfalls()
        machine = self._ledger.machine
        for release in machine.releases_of(SHOP):
            if release.state < ReleaseState.DONE:
                yield f"release {release.number} is {release.state.name}"
        if any(each.launch.name == COMMAND.name for each in self.alive()):
            yield "a release command is running"
        application = machine.applications.get(SHOP)
        if application is None or application.is_stopped:
            if self.alive() or (application and application.is_removed):
                yield "the application was stopped, but is not gone"
        elif application.good and self.running() != self._good:
            yield f"the replicas are {self.running()}, but the last good release has {self._good}"
