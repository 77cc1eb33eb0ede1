"""Prints a report of the capacity planner (`loggos plan`) on a terminal.

A report is a `Document`: a short answer, and sections that consist of paragraphs, lists, tables and charts.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from loggos.cli.fleet.text import styled, table, wrapped

if TYPE_CHECKING:
    from loggos.planner.report.blocks import Document


def show_report(report: Document) -> None:
    """Print a report's answer and its sections, without the charts."""
    from loggos.planner.report.blocks import BulletList, Paragraph, Table

    print(wrapped(report.answer))
    for section in report.sections:
        print(f"\n{styled(section.title, bold=True)}")
        for block in section.blocks:
            match block:
                case Paragraph(text):
                    print(wrapped(text, "  "))
                case BulletList(lines):
                    print("\n".join(wrapped(line, "  - ") for line in lines))
                case Table(columns, rows):
                    print("\n".join(f"  {line}" for line in table(columns, rows)))
        if section.note:
            print(styled(wrapped(section.note, "  "), dim=True))
