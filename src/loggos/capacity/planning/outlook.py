"""Puts two parts of a capacity plan into sentences and table rows, for the plan's report and the web console.

- A `Filling` is the forecast of when a disk, a volume or a node's memory will be full. It has a `trend` if it grows steadily.
- A `Spending` divides the nodes' monthly prices among the applications. What no application is charged for is *idle*.
- A `Removal`, which is a part of the spending, says whether the cluster could do without a node, so that it *could go*.

A removal's `verdict` is "survives" if everything would keep serving without the node, or else "fails" or "unknown". Its
`next_loss` is the same verdict for the failure of one more node afterwards, or None if that was not examined.
"""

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
    """Return a sentence on the first forecast that is urgent, or an empty list. `fillings` are sorted by when they are full."""
    return [filling_sentence(filling) for filling in fillings if filling.is_urgent][:1]


def cost_rows(spent: Spending) -> list[tuple[str, ...]]:
    """Return the rows of COST_COLUMNS, of which the last is the sum of the others."""
    rows: list[tuple[str, ...]] = [
        (charged.application, _money(charged.cost), "unknown" if charged.unused is None else _money(charged.unused))
        for charged in spent.applications
    ]
    return [*rows, ("(idle)", _money(spent.idle), ""), ("(total)", _money(spent.total), "")]


def removal_row(removal: Removal) -> tuple[str, ...]:
    """Return the cells of REMOVAL_COLUMNS."""
    could_go = _ANSWERS[removal.verdict]
    if removal.reduces_replication:
        could_go += ", with fewer replicas of the data"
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
    best = min(spent.removals, key=_preference)
    if best.verdict == "fails":
        machine = "machine with a price" if spent.unpriced else "machine"
        return [*sentences, f"No {machine} could go. Without node {best.node}, {best.why}."]
    if best.verdict == "unknown":
        return [*sentences, f"It is unknown whether a machine could go: {best.why}."]
    days = counted(round(spent.history_s / DAY_S), "day")
    sentences.append(f"Node {best.node} could go, at the highest load in {days} of history, which saves {_money(best.price)}.")
    if best.reduces_replication:
        sentences.append("Its data would have fewer replicas, so `loggos members remove` needs --reduce-replication.")
    if best.next_loss == "survives":
        return [*sentences, "The others would still survive the loss of any one node."]
    return [*sentences, f"The others {'would' if best.next_loss == 'fails' else 'might'} not survive another loss."]


def _preference(removal: Removal) -> tuple[int, int, float, int]:
    """Return the key by which the safest removal sorts first, and among equally safe ones that which saves most."""
    return _rank(removal.verdict), _rank(removal.next_loss), -removal.price, -removal.node


def _rank(verdict: str | None) -> int:
    return ("survives", "unknown", "fails", None).index(verdict)


def _money(amount: float) -> str:
    return f"{amount:,.2f}"
