"""Renders a report as Markdown that is also readable as plain text. Each plot is replaced by its caption."""

from __future__ import annotations

import re
from collections.abc import Sequence

from loggos.planner.report.blocks import Block, BulletList, Checklist, DefinitionList, Document, Paragraph, Plot, Table, Tiles


def render(report: Document) -> str:
    """Return the report as a Markdown document that ends with a newline."""
    parts = [
        f"# {escape(report.title)}",
        f"*{escape(report.question)}*",
        f"**{escape(report.answer)}**",
        render_block(report.tiles),
    ]
    for section in report.sections:
        parts.append(f"## {escape(section.title)}")
        parts.append(escape(section.note))
        parts += [render_block(block) for block in section.blocks]
    return "\n\n".join(part for part in parts if part) + "\n"


def escape(text: str) -> str:
    """Collapse whitespace and escape Markdown's special characters."""
    return re.sub(r"([\\`*_<\[\]|])", r"\\\1", " ".join(text.split()))


def render_block(block: Block) -> str:
    """Return the Markdown of one report element, such as a paragraph, a list or a table. A chart becomes its caption."""
    match block:
        case Paragraph(text):
            return escape(text)
        case BulletList(lines):
            return "\n".join(f"- {escape(line)}" for line in lines)
        case DefinitionList(groups):
            return "\n\n".join(f"**{escape(name)}**\n\n{render_block(BulletList(lines))}" for name, lines in groups)
        case Tiles(shown):
            return "\n".join(f"- **{escape(value)}** {escape(what)}" for value, what in shown)
        case Table(columns, rows, text_columns):
            rule = ["---" if index in (0, *text_columns) else "---:" for index in range(len(columns))]
            grid = [escape_row(columns), rule, *(escape_row(row) for row in rows)]
            return "\n".join("| " + " | ".join(cells) + " |" for cells in grid)
        case Checklist(shown):
            return "\n".join(f"- {MARKS[holds]} **{escape(claim)}**: {escape(evidence)}" for claim, evidence, holds in shown)
        case Plot(_, caption):
            return escape(caption)


MARKS = {True: "✓", False: "✗", None: "·"}


def escape_row(row: Sequence[str]) -> list[str]:
    """Escape Markdown's special characters in each cell of a table row."""
    return [escape(cell) for cell in row]
