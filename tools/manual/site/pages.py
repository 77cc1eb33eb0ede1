"""Turns the checkout's Markdown into the generator's input. The lists in docs/README.md are the site's navigation."""

import posixpath
import re
from pathlib import Path

INDEX = "docs/README.md"
DECISIONS = "docs/decisions/README.md"
CODE_OR_LINK = re.compile(r"^```(?s:.*?)^```|`[^`\n]*`|\[((?:`[^`\n]*`|[^][`\n])*)\]\(([^)\s]+)\)", re.M)


def site_path(path: str) -> str:
    """Return where a file of the checkout is in the site."""
    return path.removeprefix("docs/") if path.startswith("docs/") else f"project/{path}"


def resolve(page: str, target: str) -> str:
    """Return the path in the checkout of a link's target."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(page), target))


def listed_pages(text: str, index: str) -> list[tuple[str, str]]:
    """Return the title and path of each link that begins a list item or a table row."""
    return [(title, resolve(index, target)) for title, target in re.findall(r"^[-|] \[(.*?)\]\((.*?)\)", text, re.M)]


def navigation(root: Path) -> list[dict]:
    """Return a section for each heading of the index. The decisions have an index of their own."""

    def entry(title, path):
        if path != DECISIONS:
            return {title: site_path(path)}
        return {title: [site_path(path), *(entry(*each) for each in listed_pages((root / path).read_text("utf-8"), path))]}

    def section(text, level):
        own, *parts = re.split(rf"^{'#' * level} (.*)", text, flags=re.M)
        below = [{title: section(body, level + 1)} for title, body in zip(parts[::2], parts[1::2], strict=True)]
        return [entry(*each) for each in listed_pages(own, INDEX)] + below

    return [{"Contents": site_path(INDEX)}, *section((root / INDEX).read_text("utf-8"), 2)]


def files_of(root: Path) -> set[str]:
    """Return the files of the site: all of docs/, and the pages elsewhere that the index lists."""
    inside = {path.relative_to(root).as_posix() for path in (root / "docs").rglob("*") if path.is_file()}
    return inside | {path for _, path in listed_pages((root / INDEX).read_text("utf-8"), INDEX)}


def with_site_links(root: Path, page: str, files: set[str]) -> str:
    """Return a page with its links adjusted. A link to source code becomes its path, because the site has no copy of it."""

    def adjust(match):
        label, target = match.groups()
        if target is None or target.startswith("#") or ":" in target:
            return match[0]
        file, mark, anchor = target.partition("#")
        path = resolve(page, file)
        if path not in files and (root / path).exists():
            return f"`{path}`" if label.strip("`/") in path and "`" in label else f"{label} (`{path}`)"
        return f"[{label}]({posixpath.relpath(site_path(path), posixpath.dirname(site_path(page)) or '.')}{mark}{anchor})"

    return CODE_OR_LINK.sub(adjust, (root / page).read_text("utf-8"))
