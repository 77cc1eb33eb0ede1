"""What a scenario does to the quorum, and to the partitions and blocks."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from loggos.base.limits import VOTERS_MAX
from loggos.base.plurals import counted
from loggos.capacity.impact.inputs import Copies, Holdings, Member
from loggos.capacity.impact.results import Effect, Fate, Loss

STORES_NEEDED: Final = 2  # for a write to a file, in a cluster that has as many


def promoted(members: Sequence[Member]) -> tuple[Member, ...]:
    """Return the members once the leader has promoted the learners that it would. It keeps the number of voters odd."""
    voters = sum(each.is_voter for each in members)
    ready = [each.node for each in members if each.wants_vote and each.is_up and not each.is_voter]
    most = min(voters + len(ready), VOTERS_MAX) if quorum_effect(members, ()).fate == "serves" else 0
    chosen = ready[: max(most - (most + 1) % 2 - voters, 0)]
    return tuple(replace(each, is_voter=True) if each.node in chosen else each for each in members)


def quorum_effect(members: Sequence[Member], without: Collection[int]) -> Effect:
    """Return whether a majority of the voters runs without some nodes."""
    voters = [each for each in members if each.is_voter]
    if not members:
        return Effect("quorum", "quorum", "unknown", "the nodes did not report which of them are voters")
    left = sum(each.is_up and each.node not in without for each in voters)
    why = f"{left} of {counted(len(voters), 'voter')} would run"
    if 2 * left <= len(voters):
        down = [str(each.node) for each in voters if not each.is_up and each.node not in without]
        why += f", with node {', '.join(down)} already down" if down else ""
        return Effect("quorum", "quorum", "stops", f"{why}; that is no majority" if down else f"{why}, which is no majority")
    if any(each.is_up and each.node in without for each in voters):
        return Effect("quorum", "quorum", "pauses", f"{why}; writes wait for an election if the leader is lost")
    return Effect("quorum", "quorum", "serves", why)


def grown(holdings: Holdings, added: Sequence[int], without: Collection[int]) -> Holdings:
    """Return where the data is once the `added` nodes have their share. That is not known, so those in `without` get most."""
    failing_first = sorted(added, key=lambda node: node not in without)

    def moved(copies: Copies) -> Copies:
        if not copies.live:
            return copies
        gained = failing_first[: copies.missing]
        taking = [node for node in failing_first[copies.missing :] if node in without]
        moves = dict(zip((node for node in copies.live if node not in without), taking, strict=False))
        holders, live = ((*(moves.get(node, node) for node in nodes), *gained) for nodes in (copies.holders, copies.live))
        return replace(copies, holders=holders, live=live, needed=max(copies.needed, min(copies.minimum, len(holders))))

    stores = (*holdings.stores, *added) if holdings.stores else ()
    needed = max(holdings.stores_needed, min(len(stores), STORES_NEEDED))
    return replace(holdings, copies=tuple(map(moved, holdings.copies)), stores=stores, stores_needed=needed)


def drained(holdings: Holdings, removed: Collection[int], targets: Sequence[int]) -> Holdings:
    """Return where the data is once each replica on the `removed` nodes has moved to the first of `targets` without one."""

    def moved(copies: Copies) -> Copies:
        if not copies.live:
            return copies
        leaving = sum(node in removed for node in copies.holders)
        added = [node for node in targets if node not in copies.holders][:leaving]
        holders, live = ((*(node for node in nodes if node not in removed), *added) for nodes in (copies.holders, copies.live))
        needed = min(copies.needed, len(holders)) if leaving else copies.needed
        return replace(copies, holders=holders, live=live, needed=needed)

    stores = tuple(node for node in holdings.stores if node not in removed)
    needed = min(holdings.stores_needed, max(sum(each.node not in removed for each in holdings.members), 1))
    return replace(holdings, copies=tuple(map(moved, holdings.copies)), stores=stores, stores_needed=needed)


def data_effects(holdings: Holdings, without: Collection[int], *, has_quorum: bool) -> Iterator[Effect]:
    """Yield the fates of the partitions and blocks, and of the writing of files."""
    groups: dict[tuple[str, Fate, str], list[Copies]] = defaultdict(list)
    for copies in holdings.copies:
        fate, why = _fate(copies, without) if has_quorum else ("stops", "there is no quorum")
        groups[copies.kind, fate, why].append(copies)
    for (_, fate, why), group in groups.items():
        yield Effect(group[0].kind, _described(group), fate, why)
    left = len(set(holdings.stores).difference(without))
    if has_quorum and left < holdings.stores_needed:
        why = f"a replicated file is written to {counted(holdings.stores_needed, 'node')}, and {left} would take blocks"
        yield Effect("files", "files", "read-only", why)


def _fate(copies: Copies, without: Collection[int]) -> tuple[Fate, str]:
    left = len(set(copies.live).difference(without))
    if not left:
        return "stops", "no in-sync replica would run" if copies.kind == "partitions" else "no replica would run"
    if left < copies.needed:
        return "read-only", "fewer replicas than min.insync.replicas would be in sync, so acks=all is refused"
    if left < len(copies.live) and copies.kind == "partitions":
        return "pauses", "producers wait until the lost replica is out of the ISR"
    return "serves", ""


def lost_data(holdings: Holdings, absent: Collection[int]) -> Iterator[Loss]:
    """Yield the partitions and blocks of which only absent nodes have all that was acknowledged."""
    for kind in ("partitions", "blocks"):
        if group := [each for each in holdings.copies if each.kind == kind and all(node in absent for node in each.holders)]:
            yield Loss(group[0].kind, _described(group))


def _described(group: Iterable[Copies]) -> str:
    first, *others = group
    count = first.count + sum(each.count for each in others)
    if first.kind == "blocks":
        return counted(count, "file block")
    return f"{counted(count, 'partition')} ({'such as ' * (count > 1)}{first.example})"
