"""`loggos setup` and `loggos upgrade`, which install and upgrade Loggos on other machines through SSH.

Both commands inspect the machines, show a plan, ask for confirmation, and then install a wheel of the version of Loggos that runs
here. This module has their options and their output, and `loggos.machines.remote` has the steps.

A *destination* is a machine's name as `ssh` takes it. The *laptop* is the computer on which the command runs. It gets a profile,
which is saved under a name as a *context*. An *extra* is an optional group of Python dependencies.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Annotated, Final

from typer import Argument, Exit, Option

from loggos import __version__
from loggos.backups.stores.store import split_password
from loggos.base.errors import ConfigError
from loggos.base.extras import EXTRAS
from loggos.base.plurals import counted
from loggos.base.system_packages import is_package_name
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import Situation, warn
from loggos.cli.framework import PROFILE_VARIABLE, JsonOption, OptionGroup, YesOption
from loggos.cli.members_client import find_member
from loggos.cli.options import confirm
from loggos.cli.passphrase import PASSPHRASE_VARIABLE, PassphraseFileOption, read_passphrase
from loggos.cli.restore_source import RehearsalOption, TakeOverOption, WithoutSecretsOption
from loggos.client.membership import describe_loss, voter_warnings
from loggos.client.resolver.target import CLUSTER_VARIABLE, resolve
from loggos.machines.remote import laptop, packages, setup_plan
from loggos.machines.remote import setup as setting_up
from loggos.machines.remote import upgrade as upgrading
from loggos.machines.remote.facts import Facts, certificates_in
from loggos.machines.remote.installing import inspect
from loggos.machines.remote.machine import RemoteMachine, connected, on_all
from loggos.machines.remote.members import await_members, list_members
from loggos.machines.remote.setup_plan import Role, SetupRequest
from loggos.machines.remote.wheel import own_wheel
from loggos.protocols.api.members import MemberView
from loggos.security.profile import Profile

_MACHINE_HELP: Final = "A machine as `ssh` takes it, such as root@a"
# By the scheme of a backup's URL, the prefixes of the environment variables with its credentials, which a restore passes on to
# the machines. Both schemes need the extra `backup`.
_STORE_VARIABLES: Final = {
    "s3": (
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "AWS_ENDPOINT_URL",
        "AWS_REGION",
        "AWS_DEFAULT_REGION",
    ),
    "sftp": ("FSSPEC_SFTP_PASSWORD",),
}


@dataclass(frozen=True)
class ClusterOptions(OptionGroup):
    """What `loggos setup` makes of the machines."""

    name: Annotated[str, Option("--name", metavar="NAME", help="Name of the cluster and its context [default: loggos]")] = ""
    extra: Annotated[list[str] | None, Option(metavar="NAME", help="Also install this extra, such as dns; repeatable")] = None
    package: Annotated[
        list[str] | None, Option(metavar="NAME", help="Give all machines this Debian package, later ones too; repeatable")
    ] = None
    forget_package: Annotated[
        list[str] | None, Option(metavar="NAME", help="Stop giving this package to machines; repeatable")
    ] = None
    advertise: Annotated[
        str, Option(metavar="HOST", help="Host at which the others reach the first machine [default: detected]")
    ] = ""
    restore: Annotated[str, Option(metavar="URL", help="Begin with the newest backup at this URL, or folder of the machines")] = (
        ""
    )
    passphrase_file: PassphraseFileOption = None
    without_secrets: WithoutSecretsOption = False
    rehearsal: RehearsalOption = False
    take_over: TakeOverOption = False
    replace: Annotated[int | None, Option(metavar="NODE", min=1, help="The fresh machine takes this lost node's place")] = None
    accept_loss: Annotated[bool, Option("--accept-loss", help="Give up the data of which that node has the last copy")] = False
    no_firewall: Annotated[bool, Option("--no-firewall", help="Add no nftables rules on the machines that get a node")] = False

    def request(self, environment: Mapping[str, str]) -> SetupRequest:
        """Return the options with the secrets that a restore needs from this computer. Raises ConfigError."""
        extras = {name.strip().lower() for listed in self.extra or () for name in listed.split(",")}
        if unknown := sorted(extras - {*EXTRAS, "all"}):
            raise ConfigError(f"{unknown[0]!r} is not an extra: choose from {', '.join(sorted(EXTRAS))} and all")
        if "all" in extras:
            extras = set(EXTRAS)
        added, forgotten = _package_names(self.package), _package_names(self.forget_package)
        if both := sorted(added & forgotten):
            raise ConfigError(f"both --package and --forget-package name {both[0]}: omit one of them")
        of_restore = {
            "--passphrase-file": self.passphrase_file,
            "--without-secrets": self.without_secrets,
            "--rehearsal": self.rehearsal,
            "--take-over": self.take_over,
        }
        for flag, value in of_restore.items():
            if value and not self.restore:
                raise ConfigError(f"{flag} needs the place of the backups: add --restore URL")
        if self.rehearsal and self.take_over:
            raise ConfigError("a rehearsal takes nothing over: give either --rehearsal or --take-over")
        if self.restore and "://" not in self.restore and not self.restore.startswith("/"):
            raise ConfigError(f"--restore names a folder of the machines, so {self.restore!r} must be an absolute path or a URL")
        prefixes = _STORE_VARIABLES.get(self.restore.partition("://")[0], ())
        if prefixes:
            extras.add("backup")
        secrets = {name: value for name, value in environment.items() if name.startswith(prefixes) and name.isidentifier()}
        url, password = split_password(self.restore)  # On the machine, every user can read the arguments of `loggos init`.
        secrets |= password
        passphrase = read_passphrase(self.passphrase_file) if self.restore else None
        if passphrase:
            secrets[PASSPHRASE_VARIABLE] = passphrase
        return SetupRequest(
            self.name,
            self.advertise,
            frozenset(extras),
            added,
            forgotten,
            url,
            self.replace or 0,
            self.accept_loss,
            secrets,
            has_passphrase=bool(passphrase),
            omits_secrets=self.without_secrets,
            takes_over=self.take_over,
            is_rehearsal=self.rehearsal,
            no_firewall=self.no_firewall,
        )


def _package_names(values: Sequence[str] | None) -> frozenset[str]:
    """Return the names in the values of an option, each of which may list several. Raises ConfigError."""
    names = [name.strip() for listed in values or () for name in listed.split(",")]
    for name in names:
        if not is_package_name(name):
            rule = "two or more lowercase letters, digits and the signs + - . without a version, as in postgresql-17-pgvector"
            raise ConfigError(f"{name!r} is not the name of a Debian package: write {rule}")
    return frozenset(names)


def setup(
    options: ClusterOptions,
    destinations: Annotated[
        list[str] | None, Argument(metavar="MACHINE", help=f"{_MACHINE_HELP} [default for --package: those in the profile]")
    ] = None,
    yes: YesOption = False,
    as_json: JsonOption = False,
) -> None:
    """Make machines a cluster, or add them to one, through SSH.

    This installs the packages and this version of Loggos, runs `doctor`, `init` and `join`, and gives this computer a profile.
    It shows its plan first. Repeat it after an interruption, or with a further machine to add that one.

    With --package, it installs further Debian packages, which the cluster remembers for later machines and in its backups.

    Example: loggos setup root@a root@b root@c
    """
    request = options.request(os.environ)
    if not destinations:
        _change_packages(request, yes=yes, as_json=as_json)
        return
    wheel = own_wheel()
    with connected(destinations, _show) as machines:
        facts = inspect(machines)
        planned = setup_plan.plan_setup(facts, request, wheel.version)
        running = [machine for machine, plan in zip(machines, planned, strict=True) if plan.is_serving]
        remembered = packages.remembered(running[0]) if running else frozenset()
        wanted = request.wanted(remembered)
        plans = {machine: setup_plan.with_packages(plan, wanted) for machine, plan in zip(machines, planned, strict=True)}
        # No machine has a node yet, so this creates a cluster. If its name is taken, the user may have meant to extend that
        # cluster.
        if not any(inspected.node for inspected in facts) and not request.restore:
            laptop.check_name_is_free(request.name or "loggos")
        lines = setup_plan.describe(list(plans.values()), request, wheel)
        if request.accepts_loss and any(plan.role is Role.JOIN for plan in plans.values()):
            member = next(machine for machine in machines if plans[machine].facts.node)
            lines += _describe_loss(member, request.replaces)
        # A plan that changes no machine needs no confirmation.
        is_done = all(plan.changes_nothing for plan in plans.values())
        _confirm([*lines, "This computer gets a profile of the cluster, which becomes its current context."], yes or is_done)
        with _repeatable():
            setting_up.install(plans, wheel)
            remembered = setting_up.start_nodes(plans, request, remembered)
            _finish_setup(machines, request, sorted(remembered), as_json=as_json)


def _change_packages(request: SetupRequest, *, yes: bool, as_json: bool) -> None:
    """Run `loggos setup` without machines: change only the packages, on the machines of the profile."""
    if request == SetupRequest() or request != SetupRequest(packages=request.packages, forgotten=request.forgotten):
        only = "Only --package and --forget-package work without them"
        raise ConfigError(f"name the machines, as in `loggos setup root@a root@b root@c`. {only}")
    flags = [f"--package {name}" for name in sorted(request.packages)]
    flags += [f"--forget-package {name}" for name in sorted(request.forgotten)]
    profile = _profile_with_machines(f"loggos setup root@a root@b root@c {' '.join(flags)}")
    with connected(profile.ssh, _show) as machines:
        facts = dict(zip(machines, inspect(machines), strict=True))
        member = _running_member(facts, profile)
        wanted = request.wanted(packages.remembered(member))
        lacking = {each.destination: sorted(wanted - each.debian_packages) for each in facts.values()}
        lines = [f"{destination}: install {', '.join(names)}" for destination, names in lacking.items() if names]
        _confirm([*lines, *setup_plan.describe_memory(request)], yes or not lines)
        with _repeatable():
            packages.give(machines, wanted, request.packages)
            remembered = sorted(packages.remember(member, request.packages, request.forgotten))
        warnings = _unnamed_warnings(request, list_members(member), [each.node.id for each in facts.values() if each.node])
    for warning in warnings:
        warn(warning)
    if as_json:
        print(json.dumps({"packages": remembered, "warnings": warnings}))
    elif remembered:
        print(f"Installed on {counted(len(facts), 'machine')}, and remembered: {', '.join(remembered)}.")
    else:
        print("The cluster remembers no package.")


def _running_member(facts: Mapping[RemoteMachine, Facts], profile: Profile) -> RemoteMachine:
    """Return a machine whose node runs. Raises ConfigError unless all machines have a node of the profile's cluster."""
    for each in facts.values():
        if not (each.unit and each.node and each.node.authorities & certificates_in(profile.ca)):
            raise ConfigError(f"{each.destination} has no installed node of the profile's cluster: name the cluster's machines")
    setup_plan.check_versions(list(facts.values()), __version__)
    for machine, each in facts.items():
        if each.is_running:
            return machine
    raise ConfigError("no node runs on these machines yet: wait, or start them with `sudo systemctl start loggos`")


def _unnamed_warnings(request: SetupRequest, members: Sequence[MemberView], named: Collection[int]) -> list[str]:
    """Return a warning for each node that has not been given the request's packages."""
    others = [member.node for member in members if member.node not in named and request.packages]
    advice = "run `loggos setup` with all machines, which gives it the remembered ones"
    return [f"the machine of node {node} was not named, and may lack the packages: {advice}" for node in others]


def _describe_loss(machine: RemoteMachine, node: int) -> list[str]:
    """Ask a machine that is a member, and return a sentence on the data of which `node` has the last copy, if there is any."""
    data = find_member(list_members(machine), node).data
    loss = describe_loss(data) if data else ""
    return [f"Node {node} has the last copy of {loss}, which will be lost permanently."] if loss else []


def _finish_setup(machines: Sequence[RemoteMachine], request: SetupRequest, remembered: list[str], *, as_json: bool) -> None:
    """Wait for all members, give this computer its profile, run `doctor` on each machine, and print the result."""
    machines[0].note("checking the cluster")
    nodes = {machine: facts.node for machine, facts in zip(machines, inspect(machines), strict=True) if facts.node}
    members = await_members(nodes)
    first = nodes[machines[0]]
    is_successor = bool(request.restore) and not request.is_rehearsal  # A rehearsal leaves production's context as it is.
    context, profile = laptop.connect_laptop(machines, first, members, is_restored=is_successor)
    findings = dict(zip(machines, on_all(machines, setting_up.examine), strict=True))
    for machine in machines:
        setting_up.show_findings(machine, findings[machine])
    warnings = voter_warnings(members) + _unnamed_warnings(request, members, [node.id for node in nodes.values()])
    for variable in filter(os.environ.get, (CLUSTER_VARIABLE, PROFILE_VARIABLE)):
        warnings.append(f"${variable} takes precedence over the context in this shell: run `unset {variable}`")
    for warning in warnings:
        warn(warning)
    if as_json:
        described = [
            {
                "machine": machine.destination,
                "node": nodes[machine].id,
                "findings": [asdict(finding) for finding in findings[machine]],
            }
            for machine in machines
        ]
        result = {"cluster": first.cluster, "context": context, "profile": str(profile), "machines": described}
        print(json.dumps({**result, "packages": remembered, "warnings": warnings}))
    else:
        up = sum(member.is_connected for member in members)
        print(f"Cluster {first.cluster!r} has {counted(len(members), 'node')}, of which {up} {'is' if up == 1 else 'are'} up.")
        if remembered:
            print(f"It remembers {', '.join(remembered)}.")
        print(f"Commands on this computer use it, as the context {context}. Keep a copy of its profile: {_short(profile)}")
    unfit = [machine.destination for machine in machines if any(finding.verdict == "failed" for finding in findings[machine])]
    if unfit:
        warn(f"`loggos doctor` has failed on {', '.join(unfit)}: correct what it reports above, and run this command again")
        raise Exit(Situation.NEGATIVE_RESULT.exit_code)


def upgrade(
    destinations: Annotated[
        list[str] | None, Argument(metavar="MACHINE", help=f"{_MACHINE_HELP} [default: those in the profile's key ssh]")
    ] = None,
    yes: YesOption = False,
    as_json: JsonOption = False,
) -> None:
    """Upgrade a cluster's machines to this version of Loggos, through SSH.

    This installs the version beside the running one, and restarts one machine at a time. A machine on which it fails goes back,
    and the rest are left alone. It shows its plan first. Repeat it after an interruption.

    Example: loggos upgrade root@a root@b root@c
    """
    wheel = own_wheel()
    with connected(destinations or _profile_with_machines("loggos upgrade root@a root@b root@c").ssh, _show) as machines:
        facts = inspect(machines)
        outdated = upgrading.outdated(facts, wheel)
        by_destination = {machine.destination: machine for machine in machines}
        if outdated:
            _confirm(upgrading.describe(outdated, wheel), yes)
            with _repeatable():
                upgrading.upgrade({by_destination[inspected.destination]: inspected for inspected in outdated}, wheel)
        nodes = {by_destination[inspected.destination]: inspected.node for inspected in facts if inspected.node}
        named = {node.id for node in nodes.values()}
        others = [member.node for member in await_members(nodes) if member.node not in named]
    # The feature level is the version of the rules that the whole cluster follows. It enables a release's features.
    for node in others:
        warn(f"the machine of node {node} was not named. The feature level rises only once that node is upgraded too")
    if as_json:
        print(
            json.dumps(
                {"version": wheel.version, "upgraded": [inspected.destination for inspected in outdated], "other_nodes": others}
            )
        )
    elif outdated:
        print(f"Upgraded {counted(len(outdated), 'machine')} to Loggos {wheel.version}.")
    else:
        print(f"Nothing to upgrade: each of these machines has this build of Loggos {wheel.version}.")


def _profile_with_machines(example: str) -> Profile:
    """Return the current profile. Raises ConfigError, with an `example` of the command, if it lists no SSH destinations."""
    profile = resolve(None, None, may_imply=True).profile
    if profile is None or not profile.ssh:
        raise ConfigError(f"no profile in use lists machines under `ssh`: name them, as in `{example}`")
    _show(f"The profile's key ssh lists {', '.join(profile.ssh)}. If one has left the cluster, name the others instead.")
    return profile


@contextmanager
def _repeatable() -> Iterator[None]:
    """On Ctrl-C within the block, print that running the command again continues the work."""
    try:
        yield
    except KeyboardInterrupt:
        warn("interrupted. A step that has begun runs to its end on its machine. Run the same command again to continue")
        raise


def _show(line: str) -> None:
    sys.stderr.write(f"{escape_controls(line)}\n")  # in one call, because the machines report from threads
    sys.stderr.flush()


def _confirm(lines: Sequence[str], yes: bool) -> None:
    """Show a plan, and ask whether to carry it out. With `yes`, the plan is still shown."""
    for line in lines:
        _show(line)
    confirm(yes=yes)


def _short(path: Path) -> Path:
    """Return the path with ~ for the home directory."""
    return "~" / path.relative_to(Path.home()) if path.is_relative_to(Path.home()) else path
