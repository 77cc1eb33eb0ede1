"""Every link and every path that the manual or the source names leads somewhere, and every page can be reached."""

import re
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FOLDERS = ("docs", "bench", "examples", "tests")
PAGES = [*ROOT.glob("*.md"), *(page for folder in FOLDERS for page in (ROOT / folder).rglob("*.md"))]
SOURCES = list((ROOT / "src").rglob("*.py"))


def prose(page):
    return re.sub(r"^```.*?^```", "", page.read_text("utf-8"), flags=re.M | re.S)


@cache
def anchors(page):
    """The anchors that GitHub derives from the headings."""
    headings = re.findall(r"^#+ (.*)$", prose(page), re.M)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def links(page):
    """The target file and anchor of each relative link."""
    for target in re.findall(r"\]\(([^)\s]+)\)", re.sub(r"`[^`\n]*`", "", prose(page))):
        if "://" not in target:
            path, _, anchor = target.partition("#")
            yield (page.parent / path).resolve() if path else page, anchor


@pytest.mark.parametrize("page", sorted(PAGES), ids=lambda page: page.relative_to(ROOT).as_posix())
def test_links_lead_somewhere(page):
    broken = [(path, anchor) for path, anchor in links(page) if not path.exists() or (anchor and anchor not in anchors(path))]
    assert broken == []


def test_every_page_of_the_manual_is_linked():
    linked = {path for page in PAGES for path, _ in links(page) if path != page}
    assert set((ROOT / "docs").rglob("*.md")) - linked == set()


def test_the_index_lists_every_page_of_the_manual():
    """The decisions have an index of their own."""
    index = ROOT / "docs/README.md"
    pages = {page for page in (ROOT / "docs").rglob("*.md") if page != index and page.parent.name != "decisions"}
    assert pages - {path for path, _ in links(index)} == set()


def test_pages_that_the_source_cites_exist():
    texts = [source.read_text("utf-8") for source in (*SOURCES, ROOT / "examples/prometheus/alerts.yml")]
    cited = {found for text in texts for found in re.findall(r"\b(docs/[\w/-]+(?:\.md)?)(?:#([\w-]+))?", text)}
    assert cited and [name for name, _ in cited if not (ROOT / name).exists()] == []
    assert [(name, anchor) for name, anchor in cited if anchor and anchor not in anchors(ROOT / name)] == []


def test_modules_that_the_manual_names_exist():
    files = [f"/{path.as_posix()}" for folder in ("src", *FOLDERS) for path in (ROOT / folder).rglob("*.py")]
    pages = [page for page in PAGES if page.name != "RESULTS.md"]
    named = {(page.name, name) for page in pages for name in re.findall(r"`((?:\w+/)+\w+\.py)`", prose(page))}
    assert named and sorted(each for each in named if not any(file.endswith(f"/{each[1]}") for file in files)) == []


def test_rules_that_the_source_cites_are_stated():
    stated = set(re.findall(r"^(\d+)\. \*\*", (ROOT / "docs/internals/safety-rules.md").read_text("utf-8"), re.M))
    cited = {number for source in SOURCES for number in re.findall(r"\b[Rr]ules? (\d+)\b", source.read_text("utf-8"))}
    assert cited and cited <= stated
