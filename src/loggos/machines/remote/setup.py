"""Carries out `loggos setup`, the command that turns remote machines into a cluster over SSH.

Each machine has a `MachinePlan`, which says what it lacks and how it gets a node. `install` works on all machines at once: it
installs system packages and Loggos, and runs the diagnostic command `loggos doctor`. `start_nodes` then starts one node at a
time, each after its machine has the cluster's further packages (packages.py).

`RemoteMachine.run` takes a description for error messages, and then the name and the arguments of a shell function in steps.sh.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from loggos.base.addresses import split_address
from loggos.machines.doctor.finding import Finding
from loggos.machines.host_address import is_public
from loggos.machines.node_files import AS_REHEARSAL
from loggos.machines.remote import packages
from loggos.machines.remote.installing import install_version, with_extras
from loggos.machines.remote.machine import RemoteError, RemoteMachine, on_all
from loggos.machines.remote.setup_plan import MachinePlan, Role, SetupRequest
from loggos.machines.remote.wheel import Wheel
from loggos.node.config import parse_ip

Plans = Mapping[RemoteMachine, MachinePlan]


def install(plans: Plans, wheel: Wheel) -> None:
    """Install what each machine lacks, and check the fresh ones. Raises RemoteError."""
    on_all(list(plans), lambda machine: _install_on(machine, plans[machine], wheel))


def _install_on(machine: RemoteMachine, plan: MachinePlan, wheel: Wheel) -> None:
    """Install and check Loggos on one machine. A machine that keeps its installation only gets the missing optional extras."""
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
    # Only failures are shown here. The command runs `loggos doctor` again once the node runs, and then shows the warnings.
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


def start_nodes(plans: Plans, request: SetupRequest, remembered: frozenset[str]) -> frozenset[str]:
    """Give each machine the further packages and a running node. Return the cluster's packages. Raises RemoteError.

    `remembered` are the packages that the cluster was known to remember when the plans were made. The machine that founds the
    cluster, and those that already belong to it, go first, because a join needs a quorum.
    """
    machines = list(plans)
    members = [machine for machine, plan in plans.items() if plan.role is not Role.JOIN]
    for machine in members:
        if request.restore and plans[machine].role is Role.FOUND and not plans[machine].facts.restored:
            remembered |= packages.in_backup(machine, request.restore, request.secrets)
    given = request.wanted(remembered)
    packages.give(machines, given, request.packages)
    _start_members(plans, members, request)
    # A rehearsal accepts no settings.
    is_rehearsal = request.is_rehearsal or any(plan.facts.restored.endswith(AS_REHEARSAL) for plan in plans.values())
    remembered = packages.remember(members[0], () if is_rehearsal else request.packages, request.forgotten)
    packages.give(machines, remembered - given)  # if no node was running before
    _add_machines(plans, members[0], request)
    return remembered


def _start_members(plans: Plans, members: Sequence[RemoteMachine], request: SetupRequest) -> None:
    for machine in members:
        plan = plans[machine]
        if plan.role is Role.FOUND:
            _found(machine, plan, request)
        elif plan.role is Role.START:
            machine.note("starting its node")
            machine.run("start the node", "start_member", *_node_flags(plan, request))
        elif plan.role is Role.MOVE:
            machine.note(f"moving its node to {plan.advertise}")
            machine.run("move the node", "move_node", *_node_flags(plan, request))


def _add_machines(plans: Plans, member: RemoteMachine, request: SetupRequest) -> None:
    for machine, plan in plans.items():
        if plan.role is Role.JOIN:
            _join(machine, plan, member, request)
    for machine, plan in plans.items():
        if plan.takes_over:
            machine.note("taking over from the original")
            machine.run("take over", "take_over")


def _found(machine: RemoteMachine, plan: MachinePlan, request: SetupRequest) -> None:
    """Create the cluster by running `loggos init` on its first machine, from a backup if the request names one."""
    machine.note("restoring the cluster" if request.restore else "starting the cluster")
    given = {"--name": request.name, "--restore": request.restore}
    flags = [f"{flag}={value}" for flag, value in given.items() if value]
    if request.omits_secrets:
        flags.append("--without-secrets")
    if request.is_rehearsal:
        flags.append("--rehearsal")
    if request.takes_over:
        flags.append("--take-over")
    machine.run("start the cluster", "start_node", "init", *flags, *_node_flags(plan, request), secrets=request.secrets)


def _join(machine: RemoteMachine, plan: MachinePlan, member: RemoteMachine, request: SetupRequest) -> None:
    """Get a one-time join token from the node on `member`, and run `loggos join` with it on `machine`."""
    machine.note("joining the cluster")
    # `loggos members replace` issues a token for a machine that takes the place of an existing node.
    command = ["replace", str(request.replaces)] if request.replaces else ["token"]
    if request.accepts_loss:
        command += ["--accept-loss", "--yes"]
    issued = member.result("issue a join token", "members", *command)
    secrets = {"LOGGOS_JOIN_TOKEN": issued["token"]}
    try:
        machine.run("join the cluster", "start_node", "join", issued["address"], *_node_flags(plan, request), secrets=secrets)
    except RemoteError as error:
        host, _ = split_address(issued["address"])
        if parse_ip(host) is None or is_public(host):
            raise
        raise RemoteError(
            f"{error}. If {machine.destination} is outside the private network of {host}, move it into that network, or name "
            f"{member.destination} first and add --advertise with its public address"
        ) from None


def _node_flags(plan: MachinePlan, request: SetupRequest) -> list[str]:
    """Return the flags that `loggos init` and `loggos join` share."""
    flags = [f"--advertise={plan.advertise}"] if plan.advertise else []
    if request.no_firewall:
        flags.append("--no-firewall")
    return flags
