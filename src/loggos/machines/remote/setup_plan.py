"""Decides what `loggos setup`, the command that turns remote machines into a cluster over SSH, does on each of them.

The plans follow from the user's options and from the `Facts` that were read from each machine. This module does no I/O, and
nothing is remembered on the user's computer. So after an interruption, repeating the command plans only what is left.

A *member* is a machine that already has a node, and the others are *fresh*. *Extras* are optional dependency groups of Loggos,
and *additions* are other Python packages that the user has installed beside it. *Packages* are Debian's.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum

from loggos.backups.stores.store import without_credentials
from loggos.base.errors import ConfigError
from loggos.machines.node_files import AS_REHEARSAL
from loggos.machines.remote.facts import PYTHON, Facts
from loggos.machines.remote.installing import with_extras
from loggos.machines.remote.wheel import Wheel
from loggos.protocols.succession import TAKE_OVER_COMMAND


@dataclass(frozen=True, slots=True)
class SetupRequest:
    """The options of `loggos setup`. `secrets` are the environment variables that a restore needs."""

    name: str = ""  # The cluster's name.
    advertise: str = ""  # The address at which other nodes reach the first machine that is named.
    extras: frozenset[str] = frozenset()
    packages: frozenset[str] = frozenset()  # To install on all machines, and to remember.
    forgotten: frozenset[str] = frozenset()  # The packages that the cluster is to forget.
    restore: str = ""  # The location of the backups from which to start the cluster.
    replaces: int = 0  # The id of the node whose place a fresh machine takes, or 0.
    accepts_loss: bool = False  # True if that replacement may go ahead although data is lost.
    secrets: Mapping[str, str] = field(default_factory=dict, repr=False)
    has_passphrase: bool = False  # True if `secrets` include the backup's passphrase.
    omits_secrets: bool = False  # True if the restore may go ahead although the backup lacks the key of its secrets.
    takes_over: bool = False  # True if the restored cluster replaces its original, even if that runs.
    is_rehearsal: bool = False  # True if the restored cluster only tests the backup.
    no_firewall: bool = False  # True if the nodes that are installed get no nftables rules.

    def wanted(self, remembered: frozenset[str]) -> frozenset[str]:
        """Return the packages that all machines are to have, given those that the cluster remembers."""
        return (remembered | self.packages) - self.forgotten


class Role(Enum):
    """How a machine gets a running node."""

    FOUND = "runs `loggos init`"
    JOIN = "runs `loggos join` with a token"
    START = "is a member, but its installation is missing or unfinished"
    MOVE = "is the only member, and restarts at another address"
    KEEP = "has an installed node"


@dataclass(frozen=True, slots=True)
class MachinePlan:
    """What happens on one machine. `extras` and `additions` are the Python packages that it gets beside Loggos's base."""

    facts: Facts
    role: Role
    extras: frozenset[str]
    additions: frozenset[str]
    advertise: str = ""  # The host that its node is to advertise, or "" for the present or the detected one.
    takes_over: bool = False  # True if its cluster was restored without --take-over, and has to take over afterwards.
    packages: frozenset[str] = frozenset()  # Those of --package, now or earlier, that it lacks.

    @property
    def installs(self) -> bool:
        """Whether the machine gets its packages and Loggos. One that has a node keeps its installation."""
        return self.facts.node is None or not self.facts.version

    @property
    def is_serving(self) -> bool:
        """Whether the machine has a finished node that runs."""
        return self.role is Role.KEEP and self.facts.is_running

    @property
    def changes_nothing(self) -> bool:
        """Whether the machine and its cluster already are as the request wants them."""
        return self.role is Role.KEEP and not self.extras and not self.takes_over and not self.packages


def plan_setup(machines: Sequence[Facts], request: SetupRequest, version: str) -> list[MachinePlan]:
    """Return a plan for each machine, so that all end as nodes of one cluster with Loggos `version`. Raises ConfigError."""
    members = [each for each in machines if each.node is not None]
    _check_request(request, members, fresh=len(machines) - len(members))
    check_versions(members, version)
    # A fresh machine gets every extra and addition that any member has, so that all machines can run the same work.
    extras = request.extras.union(*(each.extras for each in members))
    additions = frozenset[str]().union(*(each.additions for each in members))
    plans = []
    for machine in machines:
        role = _role(machine, is_first=not members and machine is machines[0])
        plan = MachinePlan(machine, role, extras, additions)
        if plan.installs:
            machine.check_installable()
        else:
            plan = MachinePlan(machine, role, request.extras - machine.extras, frozenset())
        is_owed_take_over = request.takes_over and bool(machine.restored) and "--take-over" not in machine.restore_flags
        plans.append(replace(plan, takes_over=is_owed_take_over))
    plans[0] = _with_address(plans[0], request.advertise, len(members))
    _check_firewall(plans, request)
    return plans


def check_versions(members: Sequence[Facts], version: str) -> None:
    """Raise ConfigError if a machine has another Loggos than `version`."""
    for member in members:
        if member.version not in ("", version):
            advice = "run `loggos upgrade` first, or install that version on this computer"
            raise ConfigError(f"{member.destination} has Loggos {member.version}, and this is {version}: {advice}")


def with_packages(plan: MachinePlan, wanted: frozenset[str]) -> MachinePlan:
    """Return a plan that also installs those of the `wanted` packages that its machine lacks."""
    return replace(plan, packages=wanted - plan.facts.debian_packages)


def _with_address(plan: MachinePlan, host: str, members: int) -> MachinePlan:
    """Return the first machine's plan with the `host` of --advertise. Raises ConfigError if its node cannot move there."""
    node = plan.facts.node
    if not host or (node is not None and node.host == host):
        return plan
    if node is None or (plan.role is Role.FOUND and members == 1):
        return replace(plan, advertise=host)
    if members > 1:
        cause = f"--advertise cannot move the node on {plan.facts.destination} from {node.host}, because other nodes rely on it"
        advice = f"omit --advertise, or run `sudo loggos join ANY-NODE --advertise {host} --install` on that machine"
        raise ConfigError(f"{cause}: {advice}")
    return replace(plan, role=Role.MOVE, advertise=host)


def _check_firewall(plans: Sequence[MachinePlan], request: SetupRequest) -> None:
    """Raise ConfigError if --no-firewall would change nothing, although a machine has the firewall."""
    keeping = _keeping_firewall(plans, request)
    if keeping and not any(map(_installs_units, plans)):
        cause = f"--no-firewall applies to machines that get a node, and the firewall already runs on {keeping}"
        raise ConfigError(f"{cause}: run `sudo loggos firewall off` there, or omit --no-firewall")


def _keeping_firewall(plans: Sequence[MachinePlan], request: SetupRequest) -> str:
    """Return the machines that keep their firewall despite --no-firewall, as text."""
    kept = [plan.facts.destination for plan in plans if plan.facts.has_firewall and not _installs_units(plan)]
    return ", ".join(kept) if request.no_firewall else ""


def _installs_units(plan: MachinePlan) -> bool:
    """Return whether the machine runs `loggos init` or `loggos join` with --install."""
    is_only_restarted = plan.role is Role.START and plan.facts.is_running
    return plan.role is not Role.KEEP and not is_only_restarted


def _role(machine: Facts, *, is_first: bool) -> Role:
    """Return how a machine gets its node. `is_first` marks the machine that is to create the cluster, because none exists."""
    if machine.node is None:
        return Role.FOUND if is_first else Role.JOIN
    # An earlier `loggos setup` was interrupted during `loggos init` here, so that command is repeated.
    if machine.unfinished == "init" and not machine.is_running:
        return Role.FOUND
    return Role.KEEP if machine.unit and not machine.unfinished else Role.START


def _check_request(request: SetupRequest, members: Sequence[Facts], fresh: int) -> None:
    """Raise ConfigError if the options do not suit the machines: `members` have a node, and `fresh` counts the others."""
    if request.accepts_loss and not request.replaces:
        raise ConfigError("--accept-loss applies only to --replace")
    if request.replaces and (request.restore or not members or fresh > 1):
        raise ConfigError("--replace needs the cluster's remaining machines and one fresh machine, and no --restore")
    if not members:
        return
    first = members[0]
    assert first.node is not None
    if request.name not in ("", first.node.cluster):
        raise ConfigError(f"{first.destination} belongs to the cluster {first.node.cluster!r}: omit --name")
    if request.restore and not any(each.restored or _role(each, is_first=False) is Role.FOUND for each in members):
        advice = "name only fresh machines, or omit --restore"
        raise ConfigError(f"nothing is restored, because {first.destination} has a node with data of its own: {advice}")
    restored = next((each for each in members if each.restored), None)
    if request.restore and restored:
        _check_repeated_restore(request, restored)
    names_replaced_node = any(each.node and each.node.id == request.replaces for each in members)
    if request.replaces and fresh and names_replaced_node:
        raise ConfigError(f"the machine of node {request.replaces} is among those named: leave it out, or omit --replace")
    if request.replaces and not fresh and not names_replaced_node:
        advice = "name a fresh machine too, or omit --replace"
        raise ConfigError(f"node {request.replaces} is not replaced, because each of these machines has another node: {advice}")


def _check_repeated_restore(request: SetupRequest, restored: Facts) -> None:
    """Raise ConfigError if the request asks for another restore than the one that a machine has had."""
    refusal = f"nothing is restored, because {restored.destination} already has"
    if request.is_rehearsal != restored.restored.endswith(AS_REHEARSAL):
        contents = "a cluster that is no rehearsal" if request.is_rehearsal else "a rehearsal"
        raise ConfigError(f"{refusal} {contents}: name only fresh machines")
    for flag in restored.restore_flags:
        name, _, url = flag.partition("=")
        if name == "--restore" and url.rstrip("/") != request.restore.rstrip("/"):
            raise ConfigError(f"{refusal} a backup from {without_credentials(url)}: name only fresh machines, or omit --restore")
    if "--without-secrets" in restored.restore_flags and request.has_passphrase and not request.omits_secrets:
        advice = "name only fresh machines to use the passphrase, or omit --restore"
        raise ConfigError(f"{refusal} a cluster that was restored with --without-secrets: {advice}")


def describe(plans: Sequence[MachinePlan], request: SetupRequest, wheel: Wheel) -> list[str]:
    """Return the plans as lines for the owner to confirm."""
    lines = []
    for plan in plans:
        lines.append(f"{plan.facts.destination} ({plan.facts.system})")
        lines += [f"  {action}" for action in _actions(plan, request, wheel.version)]
    if request.restore and any(plan.role is Role.FOUND for plan in plans):
        lines.append("Each machine also gets the packages that the backup remembers.")
    return [*lines, *describe_memory(request), *_caveats(plans, request, wheel)]


def describe_memory(request: SetupRequest) -> Iterator[str]:
    """Yield the changes to the packages that the cluster remembers."""
    if request.packages:
        yield f"The cluster will remember {', '.join(sorted(request.packages))}, for the machines that `loggos setup` adds later."
    if request.forgotten:
        yield f"The cluster will forget {', '.join(sorted(request.forgotten))}. Nothing is uninstalled."


def _caveats(plans: Sequence[MachinePlan], request: SetupRequest, wheel: Wheel) -> Iterator[str]:
    """Yield the warnings that follow the plans."""
    if keeping := _keeping_firewall(plans, request):
        yield f"The firewall stays on {keeping}. To turn it off, run `sudo loggos firewall off` there."
    kept = [plan.facts for plan in plans if not plan.installs]
    restored = [facts.restored for facts in kept if facts.restored]
    if request.restore and restored:
        yield f"Nothing is restored again: the cluster has already started from the backup {restored[0]}."
    for facts in kept:
        if request.replaces and facts.node and facts.node.id == request.replaces:
            advice = "To replace that node, name a fresh machine in its place."
            yield f"Nothing is replaced: {facts.destination} has node {request.replaces}. {advice}"
    # The remaining warnings matter only if a machine gets an installation.
    if len(kept) == len(plans):
        return
    if len({plan.facts.system for plan in plans}) > 1:
        yield "The machines run different systems. Databases need the same PostgreSQL and Redis on all of them."
    if any(each.build != wheel.build for each in kept):
        yield f"The cluster runs another build of {wheel.version}. Afterwards, `loggos upgrade` gives all machines this one."
    if unindexed := sorted({name for each in kept for name in each.unindexed}):
        yield f"These packages of the cluster come from no index, so install them yourself: {', '.join(unindexed)}."


def _actions(plan: MachinePlan, request: SetupRequest, version: str) -> list[str]:
    """Return the planned actions on one machine, as phrases for the user."""
    facts = plan.facts
    actions = []
    if plan.installs and facts.has_apt and facts.missing_packages:
        actions.append(f"install the packages {', '.join(facts.missing_packages)}")
    if plan.installs:
        if not facts.has_python:
            actions.append(f"install Python {PYTHON}")
        loggos = f"{with_extras('loggos', plan.extras)} {version}"
        actions.append(f"install {', '.join([loggos, *sorted(plan.additions)])}")
    elif plan.extras:
        actions.append(f"install {with_extras('loggos', plan.extras)}")
    if plan.packages:
        actions.append(f"install the further packages {', '.join(sorted(plan.packages))}")
    actions.append(_node_action(plan, request))
    if plan.advertise:
        actions.append(f"advertise {plan.advertise}")
    if plan.takes_over:
        actions.append(f"run `{TAKE_OVER_COMMAND}`, which takes the DNS records and the backups from the original")
    return actions


def _node_action(plan: MachinePlan, request: SetupRequest) -> str:
    if plan.role is Role.FOUND and request.restore:
        given = f", with {', '.join(sorted(request.secrets))}" if request.secrets else ""
        cluster = "a rehearsal" if request.is_rehearsal else "a cluster"
        return f"start {cluster} from the newest backup in {without_credentials(request.restore)}{given}"
    if plan.role is Role.FOUND:
        return "start a cluster"
    if plan.role is Role.JOIN:
        return f"join the cluster in place of node {request.replaces}" if request.replaces else "join the cluster"
    assert plan.facts.node is not None
    node = f"node {plan.facts.node.id} of the cluster {plan.facts.node.cluster!r}"
    if plan.role is Role.KEEP:
        return f"keep {node}"
    if plan.role is Role.MOVE:
        return f"restart {node} at another address"
    return f"restart {node}, whose setup is unfinished" if plan.facts.is_running else f"start {node}"
