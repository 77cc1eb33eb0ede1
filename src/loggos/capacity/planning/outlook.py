"""Puts the time until full and the costs into words and table rows, for the plan and the console. This needs no numpy."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from loggos.base.plurals import counted
from loggos.base.sizes import format_size
from loggos.capacity.api.forecasts import DAY_S
from loggos.capacity.planning.filling import Filling
from loggos.capacity.planning.prices import Removal, Spending

FILLING_COLUMNS: Final = ("what", "used", "size", "forecast")
FILLING_METHOD: Final = "The forecast is the earliest of the steady trends over the last minutes, hours, days and weeks."
COST_COLUMNS: Final = ("application", "a month", "reserved, but unused")
REMOVAL_COLUMNS: Final = ("node", "a month", "could go", "the rest survives a loss")
COST_METHOD: Final = (
    "Half of a price is for the CPU that the node offers, and half for its memory. A task is charged what it reserves, or its"
    " mean use in the last week if that is more. Disks are not charged."
)
_ANSWERS: Final = {"survives": "yes", "fails": "no", "unknown": "unknown", None: "-"}


def filling_row(filling: Filling) -> tuple[str, ...]:
    """Return the cells of FILLING_COLUMNS."""
    return filling.title, format_size(filling.used_bytes), format_size(filling.size_bytes), filling.when


def filling_sentence(filling: Filling) -> str:
    """Return when something with a trend is full, and why."""
    cause = f" What grows is {filling.grows}." if filling.grows else ""
    return f"The {filling.title} is forecast to be {filling.when}: it has gained {filling.growth}.{cause}"


def urgent_sentences(fillings: Sequence[Filling]) -> list[str]:
    """Return a sentence on what is full first, if that is a problem."""
    return [filling_sentence(each) for each in fillings if each.is_urgent][:1]


def cost_rows(spent: Spending) -> list[tuple[str, ...]]:
    """Return the rows of COST_COLUMNS, of which the last is the sum of the others."""
    rows: list[tuple[str, ...]] = [
        (each.application, _money(each.cost), "unknown" if each.unused is None else _money(each.unused))
        for each in spent.applications
    ]
    return [*rows, ("(idle)", _money(spent.idle), ""), ("(total)", _money(spent.total), "")]


def removal_row(removal: Removal) -> tuple[str, ...]:
    """Return the cells of REMOVAL_COLUMNS."""
    could_go = _ANSWERS[removal.verdict] + ", with fewer replicas of the data" * removal.reduces_replication
    return str(removal.node), _money(removal.price), could_go, _ANSWERS[removal.next_loss]


def total_sentences(spent: Spending) -> list[str]:
    """Return the total, and what is idle."""
    sentences = [f"The nodes cost {_money(spent.total)} a month, of which {_money(spent.idle)} is idle."]
    if spent.unpriced:
        sentences.append(f"That leaves out node {', '.join(map(str, spent.unpriced))}, for which no price is known.")
    return sentences


def cost_sentences(spent: Spending) -> list[str]:
    """Return the total, what is idle, and whether a machine could go."""
    sentences = total_sentences(spent)
    if not spent.removals:
        return [*sentences, "The only machine cannot go."]
    best = min(spent.removals, key=lambda each: (_rank(each.verdict), _rank(each.next_loss), -each.price, -each.node))
    if best.verdict == "fails":
        return [*sentences, f"No machine{' with a price' * bool(spent.unpriced)} could go. Without node {best.node}, {best.why}."]
    if best.verdict == "unknown":
        return [*sentences, f"It is unknown whether a machine could go: {best.why}."]
    days = counted(round(spent.history_s / DAY_S), "day")
    sentences.append(f"Node {best.node} could go, at the highest load in {days} of history, which saves {_money(best.price)}.")
    if best.reduces_replication:
        sentences.append("Its data would have fewer replicas, so `loggos members remove` needs --reduce-replication.")
    if best.next_loss == "survives":
        return [*sentences, "The others would still survive the loss of any one node."]
    return [*sentences, f"The others {'would' if best.next_loss == 'fails' else 'might'} not survive another loss."]


def _rank(verdict: str | None) -> int:
    return ("survives", "unknown", "fails", None).index(verdict)


def _money(amount: float) -> str:
    return f"{amount:,.2f}"
