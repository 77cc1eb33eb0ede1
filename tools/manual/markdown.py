"""Markdown helpers for the generators of the reference."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

COMMAND = "python3 dev.py docs"


def page(title: str, blocks: Iterable[str]) -> str:
    """Return a page of these blocks, with a notice that it is generated."""
    notice = f"<!-- Generated from the source code by `{COMMAND}`. Do not edit. -->"
    return "\n\n".join([f"# {title}", notice, *filter(None, blocks)]) + "\n"


def table(headers: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a table, or "" if there are no rows."""
    lines = ["| " + " | ".join(" ".join(cell.split()).replace("|", r"\|") for cell in row) + " |" for row in rows]
    if not lines:
        return ""
    return "\n".join(["| " + " | ".join(headers) + " |", "|" + "---|" * len(headers), *lines])


def code(text: str) -> str:
    return f"`{text}`" if text else ""


def fenced(text: str, language: str = "text") -> str:
    return f"```{language}\n{text}\n```"


def link(text: str, heading: str) -> str:
    """Return a link to a heading of the same page, by GitHub's rule for anchors."""
    anchor = re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")
    return f"[{text}](#{anchor})"


def escaped(text: str) -> str:
    """Escape what Markdown would take for HTML or emphasis, except in code spans."""
    parts = re.split(r"(`[^`]*`)", text)
    return "".join(part if part.startswith("`") else re.sub(r"([<*])", r"\\\1", part) for part in parts)
