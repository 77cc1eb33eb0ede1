"""Builds the sections of a capacity plan's report on when disks and memory will be full, and on what the nodes cost."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from loggos.capacity.planning import outlook
from loggos.capacity.planning.filling import Filling
from loggos.capacity.planning.prices import Spending
from loggos.planner.report.blocks import Block, BulletList, Paragraph, Section, Table


def outlook_sections(fillings: Sequence[Filling], spent: Spending | None) -> Iterator[Section]:
    """Yield up to three sections: the time until full, the cost of each application, and whether a machine could be removed.

    `fillings` has a forecast for each disk, volume and node's memory. `spent` is None if no node has a price.
    """
    blocks: list[Block]
    if fillings:
        # The last argument of a Table lists the columns, besides the first, that hold text instead of numbers.
        blocks = [Table(outlook.FILLING_COLUMNS, list(map(outlook.filling_row, fillings)), (3,))]
        if growing := [outlook.filling_sentence(each) for each in fillings if each.trend]:
            blocks.append(BulletList(growing))
        yield Section("Time until full", outlook.FILLING_METHOD, blocks)
    if spent is not None:
        blocks = [Paragraph(" ".join(outlook.cost_sentences(spent))), Table(outlook.COST_COLUMNS, outlook.cost_rows(spent))]
        yield Section("Cost", outlook.COST_METHOD, blocks)
    if spent is not None and spent.removals:
        blocks = [Table(outlook.REMOVAL_COLUMNS, list(map(outlook.removal_row, spent.removals)), (2, 3))]
        yield Section("Whether a machine could go", "`loggos members remove NODE --dry-run` has the details.", blocks)
