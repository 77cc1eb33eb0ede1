"""Fetches and prints the list of problems for `loggos status`."""

from __future__ import annotations

import shutil
import sys
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec

from loggos.base.addresses import address_parts
from loggos.cli.escaping import escape_controls
from loggos.cli.status import NO_LEADER, admin_page
from loggos.client.transport import Transport
from loggos.local.exposure import plain_traffic, public_hosts
from loggos.node.config import parse_address
from loggos.operations.problems.grouping import folded
from loggos.operations.problems.messages import RESPONSE_TIMEOUT_S
from loggos.operations.problems.model import ProblemList
from loggos.operations.problems.nodes import seen_from_outside, with_older_nodes
from loggos.operations.problems.symptoms import manual_link
from loggos.operations.problems.wording import why_incomplete

if TYPE_CHECKING:
    from loggos.security.profile import Profile

SHOWN_PER_KIND: Final = 5  # --json has the others
_MARGIN: Final = " " * len("critical  ")


def fetch_problems(nodes: Sequence[dict[str, Any]], profile: Profile | None, timeout_s: float) -> ProblemList:
    """Return the list of the first node that gives one, or else what the entries `nodes` of `status --json` show."""
    for admin in _admin_addresses(nodes, profile):
        with suppress(msgspec.ValidationError):  # the node is unreachable, or of 0.7.0
            page = Transport(profile).read_page(admin, "/problems", timeout_s + RESPONSE_TIMEOUT_S)
            return with_older_nodes(msgspec.convert(page, ProblemList), nodes)
    has_leader = any("error" not in each for each in nodes)
    running = [each for each in nodes if "error" not in each or (each["error"] == NO_LEADER and not has_leader)]
    statuses = [admin_page(each["address"], profile, timeout_s) if "node" in each else {} for each in running]
    ids = {address: int(node) for status in statuses for node, address in status.get("nodes", {}).items()}
    errors = {ids.get(each["address"], each["address"]): each["error"] for each in nodes if each not in running}
    return seen_from_outside(statuses, errors, has_leader)


def _admin_addresses(nodes: Sequence[dict[str, Any]], profile: Profile | None) -> Iterator[str]:
    for node in sorted(nodes, key=lambda each: each.get("mode") != "leader"):
        admin = node.get("services", {}).get("console")
        if admin and admin["health"] == "ok":
            yield admin["address"]
    if profile is not None and all("error" in each for each in nodes):  # without a leader, a node does not name its admin port
        hosts = {parse_address(each["address"])[0] for each in nodes if each["error"] == NO_LEADER}
        yield from (admin for admin in profile.consoles if parse_address(admin)[0] in hosts)


def public_fleet_hosts(nodes: Sequence[dict[str, Any]]) -> list[str]:
    """Return the public hosts of the nodes that run tasks, among the entries `nodes` of `status --json`."""
    services = [each["services"] for each in nodes if "fleet" in each.get("services", {})]
    return public_hosts(address_parts(each.get("peer", each["fleet"])["address"])[0] for each in services)


def show_plain_traffic(hosts: Sequence[str]) -> None:
    """Print which traffic is not encrypted, if any of the nodes' hosts are public."""
    if hosts:
        print()
        _show("note".ljust(len(_MARGIN)), plain_traffic(hosts))


def show_problems(listed: ProblemList, *, is_all_reached: bool) -> None:
    """Print the problems with their causes, remedies and consequences, and what was not checked."""
    for each in folded(listed.problems, SHOWN_PER_KIND):
        print()
        _show(f"{each.severity:{len(_MARGIN)}}", each.what)
        _show(f"{_MARGIN}cause:   ", each.cause)
        _show(f"{_MARGIN}remedy:  ", each.remedy)
        print(f"{_MARGIN}manual:  {manual_link(each.kind)}")
        for consequence in each.consequences:
            _show(f"{_MARGIN}- ", consequence.what)
    if reason := why_incomplete(listed):
        print()
        _show("", f"not everything was checked: {reason}")
    elif not listed.problems:
        print("\nno problems" if is_all_reached else "\nthe cluster reports no problems, but see above")


def _show(label: str, text: str) -> None:
    width = max(shutil.get_terminal_size().columns - len(label), 20) if sys.stdout.isatty() else sys.maxsize
    lines = textwrap.wrap(escape_controls(text), width, break_long_words=False, break_on_hyphens=False)
    print(label + f"\n{' ' * len(label)}".join(lines))
