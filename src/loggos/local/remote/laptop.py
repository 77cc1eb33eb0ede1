"""Gives the laptop a profile and a context for the cluster that `loggos setup` has set up.

A profile's file is named after its CA too, so the profile of another cluster with the same name is never overwritten.
"""

from __future__ import annotations

import hashlib
import re
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from loggos.base.errors import ConfigError, LoggosError, OperationError
from loggos.client.admin_api import AdminClient
from loggos.client.membership import Member
from loggos.client.resolver.contexts import Context, contexts_lock, profiles_folder, read_contexts, write_contexts
from loggos.local.remote.facts import Node, certificates_in
from loggos.local.remote.machine import RemoteMachine
from loggos.security.profile import Profile, read_profile

_DIGEST_CHARS: Final = 8


def context_name(cluster: str) -> str:
    """Return the name of a cluster's context."""
    return re.sub(r"[^\w.-]", "-", cluster).lstrip(".-") or "loggos"


def check_name_is_free(cluster: str) -> None:
    """Raise ConfigError if this computer knows a cluster of that name, which the owner may have meant to extend."""
    name = context_name(cluster)
    if name in read_contexts()[1]:
        raise ConfigError(
            f"none of these machines has a node, but the context {name} exists. To add them to its cluster, also name one of "
            f"that cluster's machines. To start another cluster, add --name NAME, or first run `loggos context rm {name}`"
        )


def connect_laptop(
    machines: Sequence[RemoteMachine], node: Node, members: Sequence[Member], *, is_restored: bool
) -> tuple[str, Path]:
    """Save a profile with which this computer has reached the cluster of `node`, and make its context the current one.

    Only a cluster that `is_restored` takes over the context of another one.
    Return the context's name and the profile's path. Raises OperationError if no profile works.
    """
    failure = "none of these machines has admin.profile: write a profile with `loggos user add` on one, and copy it here"
    for name, path, candidate in _candidates(machines, node, is_restored=is_restored):
        destinations = [machine.destination for machine in machines]
        if len(machines) < len(members):
            destinations += candidate.ssh
        cluster = tuple(each["zookeeper"] for each in members if each["zookeeper"])
        consoles = tuple(each["console"] for each in members if each["console"])
        # A server may forbid forwarding, where a VPN or the internet leads to the nodes.
        for ssh in (tuple(dict.fromkeys(destinations)), ()):
            profile = replace(candidate, cluster=cluster, consoles=consoles, ssh=ssh)
            try:
                AdminClient(consoles, profile).call("security/client-settings")
            except LoggosError as error:
                if ssh:
                    failure = str(error)
                continue
            if not ssh:
                machines[0].note(f"the profile gets no key ssh, and so needs a direct route to the nodes: {failure}")
            elif len(ssh) > len(members):
                advice = "to drop those that are gone, run `loggos setup` with all machines"
                machines[0].note(f"the profile's key ssh names more machines than the cluster has: {advice}")
            _save(profile, name, path)
            return name, path
    raise OperationError(f"the cluster runs, but this computer cannot use it: {failure}")


def _candidates(machines: Sequence[RemoteMachine], node: Node, *, is_restored: bool) -> Iterator[tuple[str, Path, Profile]]:
    """Yield the profiles that this computer has for the cluster, and then the administrator's, with their contexts and paths."""
    current, contexts = read_contexts()
    for name in sorted(contexts, key=lambda name: name != current):
        path = Path(contexts[name].profile)
        if path.parent == profiles_folder():  # the owner's own files stay as they are
            with suppress(ConfigError):
                profile = read_profile(path)
                if certificates_in(profile.ca) & node.authorities:
                    yield name, path, profile
    name = context_name(node.cluster)
    digest = hashlib.sha256(min(node.authorities).encode()).hexdigest()[:_DIGEST_CHARS]
    path = profiles_folder() / f"{name}-{digest}.profile"
    if name in contexts and contexts[name].profile != str(path) and not is_restored:
        name = path.stem
    for machine in machines:
        lines = machine.run("read the administrator's profile", "admin_profile")
        text = "".join(f"{line.removeprefix('profile').strip()}\n" for line in lines if line.startswith("profile"))
        with suppress(ValueError, msgspec.ValidationError):  # only the first machine has the file
            yield name, path, msgspec.convert(tomllib.loads(text), Profile)


def _save(profile: Profile, name: str, path: Path) -> None:
    with contexts_lock():
        with suppress(OSError):  # saving reports a folder that is unusable
            path.parent.mkdir(mode=0o700, exist_ok=True)
        profile.save(path)
        write_contexts(name, read_contexts()[1] | {name: Context("", str(path))})
