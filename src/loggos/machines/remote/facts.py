"""The facts that `loggos setup` and `loggos upgrade` gather about a remote machine, and the checks on them. It does no I/O.

Those commands run on the user's computer, and install Loggos on machines through SSH. The shell function `inspect` of steps.sh
runs on each machine, and prints each fact as a line "fact KEY VALUE". A key can occur repeatedly.

On a machine, /opt/loggos (CURRENT) is Loggos's virtual environment, or a link to it. An upgrade *switches* that link.
"""

from __future__ import annotations

import tomllib
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from loggos.base.addresses import split_address
from loggos.base.errors import ConfigError
from loggos.base.extras import EXTRAS
from loggos.machines.systemd.versions import CURRENT
from loggos.security.tls_contexts import PEM_CERTIFICATE

PYTHON: Final = "3.14"  # The version that uv installs on a machine that has no Python for Loggos.
# The first release of each distribution whose own PostgreSQL and Redis suit Loggos.
_APT_RELEASES: Final = {"debian": (12,), "ubuntu": (24, 4)}
# The Debian package that provides each program.
_APT_PACKAGES: Final = {"nft": "nftables", "postgres": "postgresql", "pgbouncer": "pgbouncer", "redis-server": "redis-server"}
# The packages for running and building images, by program. Debian 13's buildah only recommends netavark, but fails without it.
_IMAGE_PACKAGES: Final = {"runc": ("runc",), "buildah": ("buildah", "netavark")}
_INSTALLERS: Final = frozenset({"pip", "setuptools", "wheel"})
# What the top folder of Loggos's virtual environment normally holds. Any other entry was put there by the user.
_ENVIRONMENT_ENTRIES: Final = frozenset(
    {"bin", "include", "lib", "lib64", "share", "pyvenv.cfg", "pip.conf", "complete", ".gitignore", ".lock", "CACHEDIR.TAG"}
)
_RESERVE_MIB: Final = 1024  # With less free space than this, a node stops writing topic records and file blocks.
_BASE_INSTALLATION_MIB: Final = 400  # The least space that an installation is assumed to take.
_PYTHON_MIB: Final = 200  # The space for uv and the Python that it installs.


@dataclass(frozen=True, slots=True)
class Node:
    """The node that `init` or `join` has set up on a machine. `authorities` are the certificates of its cluster's CAs."""

    id: int
    cluster: str
    authorities: frozenset[str]
    host: str = ""  # The host that its configuration advertises.


@dataclass(frozen=True, slots=True)
class Facts:
    """The facts about the machine that `ssh` reaches as `destination`.

    `version` is that of the Loggos in /opt/loggos or "", and `build` is the name of the folder behind that link.

    `unit` is the line that starts the node in its systemd unit, or "". `unfinished` is the action, "init", "join" or "move", that
    `loggos setup` has begun there without success. `restored` names the backup from which the node has started, if any, and
    `restore_flags` are the arguments with which `loggos setup` has restored it.

    `additions` are the packages that the owner has installed beside Loggos from an index, and `unindexed` those from a file or
    a URL. `own_files` are the entries of /opt/loggos that are no part of a virtual environment.
    """

    destination: str
    system: str = ""  # The distribution and its release, such as "ubuntu 24.04".
    identity: str = ""  # The boot id and the network namespace, which reveal two names for one machine.
    has_python: bool = False  # True if it has a Python for Loggos that all users can run.
    has_any_python: bool = False  # True if it has a Python of any version with which pip can install uv.
    node_python: str = ""  # The minor version of the Python in /opt/loggos, such as "3.11".
    programs: frozenset[str] = frozenset()  # Those of systemd, nft, the databases and the tools for images that it has.
    debian_packages: frozenset[str] = frozenset()  # Those that are fully installed.
    free_mib: int = 0  # The free space in /opt.
    used_mib: int = 0  # The size of the present installation.
    version: str = ""
    build: str = ""
    extras: frozenset[str] = frozenset()  # The optional dependency groups of Loggos that are installed.
    additions: frozenset[str] = frozenset()
    unindexed: frozenset[str] = frozenset()
    own_files: frozenset[str] = frozenset()
    is_switching: bool = False  # True if an upgrade has begun to switch versions, and has not finished.
    is_running: bool = False  # True if the node's systemd unit is active.
    unit: str = ""
    node: Node | None = None
    unfinished: str = ""
    restored: str = ""
    restore_flags: frozenset[str] = frozenset()
    has_firewall: bool = False

    @property
    def has_apt(self) -> bool:
        """Whether the distribution's own packages are all that Loggos needs. Debian's testing branch has no number."""
        name, _, release = self.system.partition(" ")
        if name not in _APT_RELEASES:
            return False
        numbers = tuple(int(part) for part in release.split(".") if part.isdigit())
        return not numbers or numbers >= _APT_RELEASES[name]

    @property
    def missing_packages(self) -> list[str]:
        """The Debian packages of the installation guide whose programs the machine lacks."""
        missing = [] if self.has_python or self.has_any_python else ["python3-venv"]
        missing += [package for program, package in _APT_PACKAGES.items() if program not in self.programs]
        return missing + self.missing_image_tools

    @property
    def missing_image_tools(self) -> list[str]:
        """The packages for running and building images that the machine lacks, and can get from apt."""
        missing = [packages for program, packages in _IMAGE_PACKAGES.items() if self.has_apt and program not in self.programs]
        return [package for packages in missing for package in packages]

    def check_manageable(self) -> None:
        """Raise ConfigError unless the machine has systemd, and any node on it is installed as the guide says."""
        if "systemd" not in self.programs:
            raise ConfigError(f"systemd does not run on {self.destination}: start its node yourself, as docs/operations.md says")
        is_in_place = self.unit.startswith(f'ExecStart="{CURRENT}/bin/') and self.version and self.node
        if self.unit and not is_in_place:
            advice = "use `loggos join` and `loggos restart` on the machines instead"
            raise ConfigError(f"the node on {self.destination} was not installed in {CURRENT} with --install: {advice}")

    def check_installable(self) -> None:
        """Raise ConfigError if a further version would fill the disk or displace the owner's files, or can get no Python."""
        if self.own_files:
            has = f"{CURRENT} on {self.destination} holds {', '.join(sorted(self.own_files))}"
            raise ConfigError(f"{has}, and this command would replace that folder: move what is yours elsewhere")
        needed_mib = max(self.used_mib, _BASE_INSTALLATION_MIB) + _RESERVE_MIB + (0 if self.has_python else _PYTHON_MIB)
        if self.free_mib < needed_mib:
            lack = f"{self.destination} has {self.free_mib} MiB free in {CURRENT.parent}"
            raise ConfigError(f"{lack}, and Loggos needs {needed_mib} MiB, with the node's reserve: free some space")
        # On a machine without an installed node, `loggos setup` installs the distribution's Python with apt.
        is_python_to_come = self.has_apt and not self.unit
        if not (self.has_python or self.has_any_python or is_python_to_come):
            raise ConfigError(
                f"{self.destination} runs {self.system}, where you have to install the packages: Python 3 with its "
                "modules venv and ensurepip, nftables, for databases PostgreSQL 14 and Redis 6.2 or later, "
                "and for images runc and buildah. "
                "docs/reference/nodes.md has the commands for Ubuntu 22.04 and RHEL. Then run this command again"
            )


def parse_facts(destination: str, lines: Iterable[str]) -> Facts:
    """Return the facts in the output of the step `inspect`. Other lines, such as notes, are ignored. Raises ConfigError."""
    values: dict[str, list[str]] = defaultdict(list)
    for line in lines:
        if line.startswith("fact "):
            key, _, value = line.removeprefix("fact ").partition(" ")
            values[key].append(value)
    single = defaultdict(str, {key: occurrences[0] for key, occurrences in values.items()})
    packages = dict(map(_name_and_version, values["package"]))
    # "requires" lists the dependencies of Loggos, "requested" the packages that pip was explicitly asked for, and "unindexed"
    # those that came from a file or a URL.
    requirements = [Requirement(text) for text in values["requires"]]
    requested = _package_names(values["requested"])
    unindexed = _package_names(values["unindexed"]) - {"loggos"}
    extras = frozenset(extra for extra in EXTRAS if _is_installed(extra, requirements, packages))
    dependencies = {name for extra in ("", *extras) for name in _required_names(extra, requirements)}
    return Facts(
        destination=destination,
        system=single["system"].strip(),
        identity=single["identity"],
        has_python=bool(single["python"]),
        has_any_python=bool(single["any_python"]),
        node_python=single["node_python"],
        programs=frozenset(values["program"]),
        debian_packages=frozenset(values["debian_package"]),
        free_mib=int(single["free_mib"] or 0),
        used_mib=int(single["used_mib"] or 0),
        version=packages.get("loggos", ""),
        build=single["build"],
        extras=extras,
        additions=frozenset(requested - dependencies - unindexed - _INSTALLERS - {"loggos"}),
        unindexed=frozenset(unindexed),
        own_files=frozenset(values["entry"]) - _ENVIRONMENT_ENTRIES,
        is_running=bool(single["is_running"]),
        is_switching=bool(single["is_switching"]),
        unit=single["unit"],
        node=_parse_node(destination, values["config"], values["ca"]),
        unfinished=single["unfinished"],
        restored=single["restored"],
        restore_flags=frozenset(values["restore_flag"]),
        has_firewall=bool(single["has_firewall"]),
    )


def _package_names(folders: Iterable[str]) -> set[str]:
    return {name for name, _ in map(_name_and_version, folders)}


def _name_and_version(folder: str) -> tuple[str, str]:
    """Return the package that a folder such as "msgspec-0.19.0.dist-info" describes."""
    name, _, version = folder.removesuffix(".dist-info").rpartition("-")
    return canonicalize_name(name), version


def _needs(requirement: Requirement, extra: str) -> bool:
    """Return whether a requirement belongs to an extra, or to the base installation if `extra` is "".

    The marker is searched as text, because evaluating it would test this computer's platform instead of the machine's.
    """
    marker = str(requirement.marker or "")
    return f'extra == "{extra}"' in marker if extra else "extra ==" not in marker


def _required_names(extra: str, requirements: Sequence[Requirement]) -> list[str]:
    return [canonicalize_name(requirement.name) for requirement in requirements if _needs(requirement, extra)]


def _is_installed(extra: str, requirements: Sequence[Requirement], packages: dict[str, str]) -> bool:
    """Return whether all packages of an extra are installed. That is the only evidence, since pip does not record extras."""
    names = _required_names(extra, requirements)
    return bool(names) and all(name in packages for name in names)


def _parse_node(destination: str, config: Sequence[str], ca: Sequence[str]) -> Node | None:
    """Return the node that the lines of a machine's node.toml and ca.pem describe, or None if it has no node.toml."""
    if not config:
        return None
    try:
        table = tomllib.loads("\n".join(config).removeprefix("\ufeff"))
        host = split_address(str(table["address"]))[0] if table.get("address") else ""
        return Node(int(table["id"]), str(table.get("cluster", "loggos")), certificates_in("\n".join(ca)), host)
    except (KeyError, TypeError, ValueError) as error:
        raise ConfigError(f"cannot read node.toml on {destination}: {error!r}: correct that file") from None


def certificates_in(pem: str) -> frozenset[str]:
    """Return the certificates in a text, in a form that can be compared."""
    return frozenset("".join(each.split()) for each in PEM_CERTIFICATE.findall(pem))


def check_one_cluster(machines: Sequence[Facts]) -> None:
    """Raise ConfigError if a machine is named twice, or two machines belong to different clusters."""
    for position, machine in enumerate(machines):
        machine.check_manageable()
        for other in machines[:position]:
            both = f"{other.destination} and {machine.destination}"
            if other.identity == machine.identity:
                raise ConfigError(f"{both} are the same machine: name it once")
            if machine.node is None or other.node is None:
                continue
            if machine.node.authorities.isdisjoint(other.node.authorities):
                advice = "leave one out, or delete its node with `loggos uninstall --purge` there"
                raise ConfigError(f"{both} belong to different clusters: {advice}")
            if machine.node.id == other.node.id:
                raise ConfigError(f"{both} are both node {machine.node.id}: leave out the one that was replaced")
