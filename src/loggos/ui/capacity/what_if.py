"""Passes the capacity page's form and the cluster's state to the what-if engine. This needs no optional package."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple, TypeVar

from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.capacity.api.endpoints import PlanInputs
from loggos.capacity.impact.engine import each_loss, what_if
from loggos.capacity.impact.inputs import ClusterState, Holdings, Scenario
from loggos.capacity.impact.results import Impact
from loggos.capacity.impact.wording import summary
from loggos.capacity.planning.prices import Spending, spending
from loggos.capacity.planning.scenario_text import parse_added, parse_load
from loggos.capacity.planning.state import read_holdings, state_of, with_entrances
from loggos.capacity.planning.usage import Usage, read_usage
from loggos.security.grants import CLUSTER_NAME, ResourceType
from loggos.ui.admin.caller import may_view
from loggos.ui.area import Hint
from loggos.ui.clients import Clients
from loggos.ui.fleet.reads import apart
from loggos.ui.request import Request

TABLES_AGE_S: Final = 14.0  # an agent sends all tasks
HISTORY_AGE_S: Final = 60.0  # each service takes a query
LOSSES_AGE_S: Final = 60.0  # the console runs the scheduler once for each node
WITHOUT: Final = "without-"  # and a node's id; a page gets only one value of each parameter
INPUT_CHARACTERS_MAX: Final = 60  # an error repeats the input
T = TypeVar("T")


class Known(NamedTuple):
    """The cluster's state, whether that includes the measured use, and the costs if a node has a price."""

    state: ClusterState
    has_use: bool = False
    spent: Spending | None = None


def _holdings(clients: Clients, may_locate: bool) -> Holdings | None:
    return read_holdings(lambda: clients.admin) if may_locate else None


def _read_tables(clients: Clients, may_locate: bool) -> ClusterState:
    return with_entrances(state_of(Usage(clients.read_fleet("plan.inputs", PlanInputs)), _holdings(clients, may_locate)))


def _read_history(clients: Clients, may_locate: bool) -> Known:
    with clients.fleet() as fleet:
        usage = read_usage(fleet)
    state = state_of(usage, _holdings(clients, may_locate))
    return Known(with_entrances(state), True, spending(usage, state))


def _may_locate(request: Request) -> bool:
    return may_view(request, "The nodes of partitions and files", ResourceType.CLUSTER, "cluster --op read", CLUSTER_NAME)


def read_known(request: Request) -> Known:
    """Return the present nodes and tasks, with the measured use if that arrives in time: it is slow while nodes are down."""
    may_locate = _may_locate(request)
    now = request.read("Capacity", _read_tables, may_locate, age_s=TABLES_AGE_S)
    if "Capacity" in request.gaps and request.gaps["Capacity"].read_at_s:  # nodes may have failed since
        now = replace(now, members=(), holdings=None, is_current=False)
    past = request.read_optional("Measured use", _read_history, may_locate, age_s=HISTORY_AGE_S)
    if past is None:
        return Known(now)
    state = replace(past.state, tables=now.tables, members=now.members, holdings=now.holdings, is_current=now.is_current)
    return past._replace(state=state)


def nodes_of(state: ClusterState) -> dict[int, bool]:
    """Return whether each node is up, ordered by id."""
    is_up = {each.node: each.is_live for each in state.tables.nodes} | {each.node: each.is_up for each in state.members}
    return dict(sorted(is_up.items()))


def read_scenario(request: Request) -> Scenario:
    """Return the scenario in the form's fields. Raises InputError."""
    without = [name.removeprefix(WITHOUT) for name, value in request.parameters.items() if name.startswith(WITHOUT) and value]
    if not all(node.isdecimal() and len(node) < 10 for node in without):
        raise InputError("this address names no node to lose: choose the nodes in the form")
    return Scenario(
        without=tuple(sorted(set(map(int, without)))),
        added=_field(request, "add", "--add-node", "Add nodes", parse_added) or (),
        load=_field(request, "load", "--load", "Load", parse_load) or 1.0,
    )


def _field(request: Request, name: str, flag: str, label: str, parse: Callable[[str], T]) -> T | None:
    """Parse a field as the command parses its flag. An error names the field instead."""
    text = request.text(name, "").strip()
    if len(text) > INPUT_CHARACTERS_MAX:
        raise InputError(f"{label}: must have at most {INPUT_CHARACTERS_MAX} characters")
    try:
        return parse(text) if text else None
    except InputError as error:
        raise InputError(str(error).replace(f"{flag} {text}", f'{label} "{text}"', 1)) from None


def _read_losses(clients: Clients, may_locate: bool) -> list[Impact]:
    """Return the loss of each node, or nothing if a node is down or something fails, which is among the cluster's problems."""
    state = _read_tables(clients, may_locate)
    is_whole = all(member.is_up for member in state.members) and what_if(state, Scenario()).fits
    return each_loss(state, Scenario()) if is_whole else []


def hints(request: Request) -> list[Hint]:
    """Warn if the cluster would not survive the loss of a node. A single node is not meant to."""
    if not may_view(request, "Capacity", ResourceType.FLEET, "fleet '*' --op view", ""):
        return []
    losses = request.read("Capacity", _read_losses, _may_locate(apart(request)), age_s=LOSSES_AGE_S)
    failed = next((loss for loss in losses if loss.verdict == "fails"), None)
    if failed is None or len(losses) == 1:
        return []
    what = "The cluster would not survive the loss of a node"
    return [Hint(what, f"without node {failed.node}, {summary(failed)}", _remedy(failed), "/capacity")]


def _remedy(loss: Impact) -> str:
    if loss.failures and all(each.kind == "visitors" for each in loss.failures):
        return "Let the cluster keep its DNS records with [proxy.dns], or use a floating address or a load balancer"
    if loss.obstacles:
        return " ".join(dict.fromkeys(each.remedy for each in loss.obstacles.values()))
    causes = [each for each in loss.failures if not each.cause]
    if loss.unplaced or not causes or any(each.kind == "quorum" for each in causes):
        return "Add a node"
    return f"Keep more replicas of {causes[0].name}: more nodes alone do not help"
