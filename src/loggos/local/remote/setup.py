"""Carries out the plans of `loggos setup`: packages, Loggos and `doctor` on all machines at once, and then one node at a time."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from loggos.local.doctor.finding import Finding
from loggos.local.remote.installing import install_version, with_extras
from loggos.local.remote.machine import RemoteError, RemoteMachine, on_all
from loggos.local.remote.setup_plan import MachinePlan, Role, SetupRequest
from loggos.local.remote.wheel import Wheel

Plans = Mapping[RemoteMachine, MachinePlan]


def install(plans: Plans, wheel: Wheel) -> None:
    """Install what each machine lacks, and check the fresh ones. Raises RemoteError."""
    on_all(list(plans), lambda machine: _install_on(machine, plans[machine], wheel))


def _install_on(machine: RemoteMachine, plan: MachinePlan, wheel: Wheel) -> None:
    if not plan.installs:
        if plan.extras:
            machine.note("installing extras")
            machine.run("install the extras", "add_requirements", with_extras("loggos", plan.extras))
        return
    if plan.facts.has_apt:
        if plan.facts.missing_packages:
            machine.note("installing packages")
        machine.run("install the packages", "install_packages", *plan.facts.missing_packages)
    install_version(machine, wheel, plan.extras, plan.additions)
    machine.run("link Loggos into /opt", "activate", wheel.build)
    machine.note("checking the machine")
    # Warnings are shown by the check of the running node.
    if failed := [each for each in examine(machine) if each.verdict == "failed"]:
        show_findings(machine, failed)
        raise RemoteError(f"{machine.destination} is not fit for a node: correct that, and run this command again")


def examine(machine: RemoteMachine) -> list[Finding]:
    """Return the findings of `loggos doctor` on a machine."""
    return [Finding(**each) for each in machine.result("run `loggos doctor`", "doctor")["findings"]]


def show_findings(machine: RemoteMachine, findings: Sequence[Finding]) -> None:
    """Show the findings that are not "ok"."""
    for each in findings:
        if each.verdict != "ok":
            machine.note(f"{each.verdict} ({each.check}): {each.evidence}. {each.remedy}.")


def start_nodes(plans: Plans, request: SetupRequest) -> None:
    """Give each machine a running node. Those that are members go first, because a join needs a quorum. Raises RemoteError."""
    members = [machine for machine, plan in plans.items() if plan.role is not Role.JOIN]
    for machine in members:
        if plans[machine].role is Role.FOUND:
            _found(machine, request)
        elif plans[machine].role is Role.START:
            machine.note("starting its node")
            machine.run("start the node", "start_member")
    for machine, plan in plans.items():
        if plan.role is Role.JOIN:
            _join(machine, members[0], request)


def _found(machine: RemoteMachine, request: SetupRequest) -> None:
    machine.note("restoring the cluster" if request.restore else "starting the cluster")
    given = {"--name": request.name, "--advertise": request.advertise, "--restore": request.restore}
    flags = [f"{flag}={value}" for flag, value in given.items() if value]
    machine.run("start the cluster", "start_node", "init", *flags, secrets=request.secrets)


def _join(machine: RemoteMachine, member: RemoteMachine, request: SetupRequest) -> None:
    machine.note("joining the cluster")
    command = ["replace", str(request.replaces)] if request.replaces else ["token"]
    if request.accepts_loss:
        command += ["--accept-loss", "--yes"]
    issued = member.result("issue a join token", "members", *command)
    machine.run("join the cluster", "start_node", "join", issued["address"], secrets={"LOGGOS_JOIN_TOKEN": issued["token"]})
