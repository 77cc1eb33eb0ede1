"""The calls that `loggos members` makes, and the advice that it derives from the list of nodes.

A member is the JSON form of `MemberView` (console/api/members.py), and a progress is that of the node's `DrainProgress`.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from loggos.base.errors import ConfigError
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.client.admin_api import AdminClient
from loggos.client.errors import ConnectError, OutcomeUnknown
from loggos.security.profile import Profile, load_profile

Member = dict[str, Any]
Progress = dict[str, Any]
RETRY_FOR_S: Final = 60.0  # long enough for an election, and for another change of members
STALLED_AFTER_S: Final = 300.0  # a drain that is blocked and unchanged for this long needs the operator
_RETRY_S: Final = 0.5
_POLL_S: Final = 1.0


def call_repeatable(api: AdminClient, route: str, **arguments: Any) -> Any:
    """Make the idempotent admin API call `route`, and return its result.

    If no node responds or the outcome is unknown, as during a leader election, it is retried for up to RETRY_FOR_S.
    """
    deadline = time.monotonic() + RETRY_FOR_S
    while True:
        try:
            return api.call(route, **arguments)
        except (ConnectError, OutcomeUnknown):
            if time.monotonic() > deadline:
                raise
            time.sleep(_RETRY_S)


def join_command(issued: Mapping[str, Any]) -> str:
    """Return the command line that joins a machine, from the result of the call `members/token`."""
    return f"loggos join {issued['address']} {issued['token']}"


def find_member(members: Sequence[Member], node: int) -> Member:
    """Return the member with this id. Raises CommandError if there is none."""
    for member in members:
        if member["node"] == node:
            return member
    raise Situation.NOT_FOUND.error(kind="node", name=node, command="loggos members ls")


def member_id(member: Member) -> dict[str, int]:
    """Return the arguments that identify a cluster member in an admin API call: its id, and the log slot in which it joined."""
    return {"node": member["node"], "joined": member["joined"]}


def avoiding(api: AdminClient, members: Sequence[Member], leaving: Member) -> AdminClient:
    """Return an admin API client that tries all connected `members`, with the node `leaving` last, as it is about to stop."""
    consoles = dict.fromkeys([*api.consoles, *(each["console"] for each in members if each["console"] and each["is_connected"])])
    return AdminClient(sorted(consoles, key=lambda console: console == leaving["console"]), api.profile)


def removal_obstacle(members: Sequence[Member], leaving: Member) -> str:
    """Return why no majority of voters would be running after the member `leaving` is removed, or "" if one would.

    The leader checks this too, but only after all data has been moved off that member.
    """
    if leaving["role"] != "voter":
        return ""
    remaining = [each for each in members if each["role"] == "voter" and each["node"] != leaving["node"]]
    down = [str(each["node"]) for each in remaining if not each["is_connected"]]
    if not remaining:
        return f"node {leaving['node']} is the only voter: join two more machines first, which then become voters"
    if 2 * len(down) >= len(remaining):
        hint = f"start or remove the voters that are down first ({', '.join(down)})"
        return f"without node {leaving['node']}, no majority of the voters would be running: {hint}"
    return ""


def voter_warnings(members: Sequence[Member]) -> list[str]:
    """Return warnings for the operator if one more failure would stop the cluster, or a node is waiting to become a voter."""
    voters = [each for each in members if each["role"] == "voter"]
    learners = [each for each in members if each["role"] == "learner" and not each["is_draining"]]
    running = sum(each["is_connected"] for each in voters)
    warnings = []
    if len(voters) == 2 and not any(each["is_connected"] for each in learners):
        warnings.append("two voters tolerate no failure, and stop if either fails: join a third machine, or remove one more")
    elif running < len(voters) and running == len(voters) // 2 + 1:
        warnings.append(f"only {running} of {len(voters)} voters are running: one more failure stops the cluster")
    if len(learners) == 1 and len(voters) in (1, 3, 5):
        warnings.append(f"node {learners[0]['node']} becomes a voter once another machine joins: voters are added in pairs")
    return warnings


def describe_held(progress: Progress) -> str:
    """Return the number of partitions and blocks that a node stores, in words."""
    return describe_remaining({**progress, "blocks": progress["held_blocks"], "block_bytes": progress["held_bytes"]})


def describe_remaining(progress: Progress) -> str:
    """Return the number of partitions, blocks and tasks that a node still has to hand over, in words."""
    tasks = f"{progress['tasks']} tasks, " if progress.get("tasks") else ""
    return f"{tasks}{progress['partitions']} partitions and {progress['blocks']} blocks ({progress['block_bytes'] / 1e6:.0f} MB)"


def is_empty(progress: Progress) -> bool:
    """Return whether a node has nothing left to hand over."""
    return not (progress["partitions"] or progress["blocks"] or progress.get("tasks"))


def describe_loss(progress: Progress) -> str:
    """Return the data of which a node has the last copy in words, or "" if there is none."""
    count, names = progress["lost_partition_count"], progress["lost_partitions"]
    if not count and not progress["lost_blocks"]:
        return ""
    listed = f" ({', '.join(names)}{', …' if count > len(names) else ''})" if names else ""
    return f"{count} partitions{listed} and {progress['lost_blocks']} blocks"


def wait_for_drain(api: AdminClient, member: Member, is_done: Callable[[Progress], bool]) -> Progress:
    """Wait while data is moved off `member`, printing progress on standard error, until `is_done(progress)` is true.

    Return that progress report. Raises CommandError if the move (the drain) is cancelled, or stays blocked for STALLED_AFTER_S.
    """
    node = member["node"]
    continues = f"the drain continues; `loggos members drain {node} --cancel` ends it"
    shown = ""
    changed_s = time.monotonic()
    try:
        while not is_done(progress := call_repeatable(api, "members/progress", **member_id(member))):
            if not progress["is_draining"]:
                raise CommandError(Situation.REJECTED, f"the drain of node {node} was cancelled")
            line = "; ".join([f"node {node} still holds {describe_remaining(progress)}", *progress["blockers"]])
            if line != shown:
                warn(line)
                shown = line
                changed_s = time.monotonic()
            elif progress["blockers"] and time.monotonic() - changed_s > STALLED_AFTER_S:
                raise CommandError(Situation.REJECTED, f"the drain of node {node} is blocked, so this command ends; {continues}")
            time.sleep(_POLL_S)
    except KeyboardInterrupt:
        warn(continues)
        raise
    return dict(progress)


def with_addresses(profile: Profile, nodes: Sequence[Mapping[str, str]], *, is_forced: bool = False) -> Profile:
    """Return a copy of a client's profile (its connection settings) with the current addresses of `nodes`.

    A profile that names none of the nodes, for example only a load balancer, stays as it is unless `is_forced`. For a node whose
    addresses are unknown because it is down, the profile keeps those that it has for the node's host.
    """

    def kept(key: str, former: Sequence[str]) -> list[str]:
        unknown = {node["host"] for node in nodes if not node[key]}
        known = {node[key] for node in nodes}
        return [address for address in former if address in known or address.rpartition(":")[0].strip("[]") in unknown]

    def merged(key: str, former: Sequence[str]) -> tuple[str, ...]:
        return tuple(dict.fromkeys([*kept(key, former), *(node[key] for node in nodes if node[key])]))

    if not is_forced and not kept("console", profile.consoles):
        return profile
    return replace(profile, cluster=merged("zookeeper", profile.cluster), consoles=merged("console", profile.consoles))


def refresh_profile(api: AdminClient, path: Path, *, is_forced: bool = False) -> None:
    """Write the nodes' current addresses into the client profile (connection settings) at `path`, if they have changed.

    A change, or a failure to write, is reported on standard error. A profile that names none of the nodes, for example only a
    load balancer, is changed only if `is_forced`.
    """
    profile = load_profile(path)
    current = with_addresses(profile, call_repeatable(api, "security/client-settings")["nodes"], is_forced=is_forced)
    if current != profile:
        try:
            current.save(path.resolve())
            warn(f"updated the nodes' addresses in {path}")
        except ConfigError as error:
            warn(f"the nodes' addresses have changed, but {error}")
