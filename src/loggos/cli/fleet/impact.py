"""Reads a cluster's state for the what-if engine, and prints its answer."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from loggos.capacity.impact import wording
from loggos.capacity.impact.engine import answer
from loggos.capacity.impact.inputs import ClusterState, Holdings, Scenario
from loggos.capacity.impact.results import FAILURES, Answer, Impact
from loggos.capacity.planning.state import read_holdings, state_of, with_entrances
from loggos.capacity.planning.usage import read_usage
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.connection import admin_addresses
from loggos.cli.exit_codes import warn
from loggos.cli.fleet.text import print_json, styled, table, wrapped
from loggos.client.admin_api import AdminClient, AdminError
from loggos.client.errors import ConnectError
from loggos.client.fleet.api import FleetClient
from loggos.fleet.placement.tables import Tables
from loggos.protocols.api.members import MemberView

LIMITS_SHOWN: Final = 5
_HEADINGS: Final = {
    "stops": "Stops",
    "read-only": "Takes no writes",
    "overloaded": "Overloaded",
    "unreachable": "Loses visitors",
    "failing": "Misses its objective already",
    "unknown": "Unknown",
    "degraded": "Serves with fewer replicas",
    "pauses": "Pauses, and returns by itself",
    "serves": "Keeps serving",
}


def admin_client(cluster: ClusterChoice) -> AdminClient:
    """Return a client of the admin API of the cluster that `fleet_client` connects to."""
    target = cluster.managed
    return AdminClient(admin_addresses(target, target.profile), target.profile)


def read_any_cluster(fleet: FleetClient, holdings: Holdings | None) -> ClusterState:
    """Return the state of a cluster, which need not run the fleet. Raises what `FleetClient.call` raises."""
    if holdings is not None and not holdings.has_fleet:
        return ClusterState(Tables((), (), ()), holdings.members, holdings)
    return with_entrances(state_of(read_usage(fleet), holdings))


def show_removal(api: AdminClient, members: Sequence[MemberView], node: int, *, as_json: bool) -> bool:
    """Print what the cluster would be like once a node has been drained and removed. Return False if something fails."""
    holdings = read_holdings(lambda: api)
    try:
        with FleetClient(",".join(each.zookeeper for each in members if each.zookeeper), api.profile) as fleet:
            state = read_any_cluster(fleet, holdings)
    except (AdminError, ConnectError) as error:
        warn(f"the services are left out, so the verdict is unknown: {error}")
        state = ClusterState(Tables((), (), ()), holdings.members if holdings else (), holdings, is_complete=False)
    scenario = Scenario(without=(node,), is_removal=True)
    found = answer(state, scenario)
    if as_json:
        print_json({"node": node, "dry_run": True, **as_object(found, scenario)})
    else:
        print(*answer_lines(found, scenario, len(members) - 1), sep="\n")
    return found.impact.fits


def as_object(found: Answer, scenario: Scenario) -> dict[str, object]:
    """Return an answer as `--json` prints it."""
    asked = {"without": scenario.without, "added": scenario.added, "load": scenario.load}
    rest = {"impact": found.impact, "losses": found.losses, "needs": found.needs, "more_nodes": found.more_nodes}
    return {"verdict": found.impact.verdict, "scenario": asked, **rest}


def answer_lines(found: Answer, scenario: Scenario, nodes: int) -> Iterator[str]:
    """Yield the verdict, and then the details. The cluster has `nodes` before any of them fails."""
    impact = found.impact
    sentences = [
        wording.verdict_sentence(impact),
        *wording.need_sentences(found),
        wording.binding_sentence(impact, scenario.load),
    ]
    if found.losses or nodes == 1:
        sentences.append(wording.losses_sentence(found.losses, nodes))
    yield styled(_question(scenario), bold=True)
    yield from map(wrapped, filter(None, sentences))
    yield from _effects(impact)
    yield from _section("Finds no node", [f"{name}: {each}" for name, each in impact.obstacles.items()], "red")
    title = "Lost" if scenario.is_removal else "Lost, if the nodes never return"
    yield from _section(title, [each.what for each in impact.lost], "red")
    yield from _section("Limits", [f"{each} ({100 * each.share:.0f} %)" for each in impact.limits[:LIMITS_SHOWN]])
    if any(each.load_per_s and (not scenario.without or scenario.load != 1) for each in found.needs):
        yield from _table("Replicas for the load", wording.NEED_COLUMNS, [wording.need_row(each) for each in found.needs])
        yield from (styled(wrapped(line, "  ", "    "), dim=True) for line in wording.need_evidence(found.needs))
    if len(found.losses) > 1:
        rows = [(f"node {each.node}", wording.HOLDS[each.verdict], wording.outcome(each)) for each in found.losses]
        yield from _table("After the loss of one node", ("without", "survives", "what happens"), rows)
    yield from _section("Not known", impact.unknown)


def _question(scenario: Scenario) -> str:
    nodes = f"node{'s' * (len(scenario.without) > 1)} {', '.join(map(str, scenario.without))}"
    parts = [
        f"with {len(scenario.added)} more node{'s' * (len(scenario.added) > 1)}" if scenario.added else "",
        "with the file applied" if scenario.specs else "",
        f"at {scenario.load:g} times the busy load" if scenario.load != 1 else "",
        (f"after the removal of {nodes}" if scenario.is_removal else f"without {nodes}") if scenario.without else "",
    ]
    return f"The cluster {', '.join(filter(None, parts)) or 'as it is'}"


def _effects(impact: Impact) -> Iterator[str]:
    for fate, heading in _HEADINGS.items():
        effects = [each for each in impact.effects if each.fate == fate]
        lines = [f"{each.name}: {each.why}" for each in effects if each.why]
        plain = ", ".join(each.name for each in effects if not each.why)
        yield from _section(heading, [*lines, plain] if plain else lines, "red" if fate in FAILURES else None)


def _section(title: str, lines: Sequence[str], colour: str | None = None) -> Iterator[str]:
    if lines:
        yield f"\n{styled(title, colour, bold=True)}"
        yield from (wrapped(line, "  ", "    ") for line in lines)


def _table(title: str, columns: Sequence[str], rows: Sequence[Sequence[str]]) -> Iterator[str]:
    yield f"\n{styled(title, bold=True)}"
    yield from (f"  {line}" for line in table(columns, rows))
