"""Takes commands and files from the pages that have procedures."""

import re
import textwrap
from functools import cache
from pathlib import Path

DOCS = Path(__file__).parents[3] / "docs"
PAGES = (
    "production.md",
    "operations.md",
    "upgrades.md",
    "membership.md",
    "guides/security.md",
    "backup.md",
    "reference/nodes.md",
    "reference/access.md",
    "reference/backups.md",
)
# Sections of those pages that are no procedures. Their commands have tests of their own, or belong to the operating system.
OTHER_SECTIONS = {
    "reference/nodes.md": (
        "The fleet's nodes",
        "Finding a cluster",
        "Networks",
        "The firewall",
        "Checking a machine",
        "Linux distributions",
    ),
    "reference/backups.md": ("What erasure does",),
}
_PROGRAM = r"(?:sudo|loggos|systemctl|journalctl|pip|docker|ssh|curl) "
_COMMAND = re.compile(rf"^ *\w*\$ (.+)|^ {{4,}}({_PROGRAM}.+)|`({_PROGRAM}[^`\n]+)`", re.M)


def _procedures(page):
    text = (DOCS / page).read_text("utf-8")
    for heading in OTHER_SECTIONS.get(page, ()):
        assert f"\n## {heading}\n" in text, f"{page} has no section {heading!r}: update OTHER_SECTIONS"
        text = text.replace(section(page, heading), "")
    return text


@cache
def commands():
    """Return the commands at prompts, in indented blocks and in code spans, without their comments."""
    found = [match for page in PAGES for match in _COMMAND.findall(_procedures(page))]
    return {"".join(match).partition(" # ")[0].strip() for match in found}


def printed(command, **values):
    """Return a command that a page must print, with `values` for its placeholders. `etc` is the word that ends with "…"."""
    assert command in commands(), f"no page prints `{command}`: follow the page in this test"
    for name, value in values.items():
        command, count = re.subn(r"\S*…" if name == "etc" else rf"\b{name.replace('_', '-')}\b", str(value), command)
        assert count, f"`{command}` has no {name}"
    return command


def block(page, containing):
    """Return the page's one fenced block with this text."""
    blocks = re.findall(r"^ *```\w+\n(.*?)^ *```", (DOCS / page).read_text("utf-8"), re.M | re.S)
    (found,) = [each for each in blocks if containing in each]
    return textwrap.dedent(found)


def section(page, heading):
    """Return the text under a heading of the second level."""
    return (DOCS / page).read_text("utf-8").split(f"\n## {heading}\n")[1].split("\n## ")[0]
