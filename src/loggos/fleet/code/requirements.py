"""Reads what a folder requires, from its requirements.txt or else from its pyproject.toml.

A requirement on Loggos is left out, since tasks use the node's. So is the folder's own project, since tasks run inside it.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from loggos.base.errors import InputError
from loggos.lib.tabular.text import read_small_text

INCLUDE_DEPTH_MAX: Final = 10  # of requirements files that include each other; deeper is a cycle

_INCLUDE: Final = re.compile(r"(?:-r|--requirement|(-c|--constraint))[\s=]*(\S.*)")
_OWN_PROJECT: Final = re.compile(r"(?:(?:-e|--editable)[\s=]*)?\./?(?:\[(.*)\])?")
_UNHASHABLE: Final = re.compile(r"^(-e|--editable)\b|\b(git|hg|svn|bzr)\+\w+://")
_LOGGOS: Final = re.compile(r"loggos\s*($|[\[<>=!~;@(])|\S*\bloggos-\d[^/\s]*\.whl|.*#egg=loggos($|[\[&])", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Requirements:
    """Lines in the format of a requirements file. `options` are those such as `--index-url`, and `packages` the others."""

    source: Path
    packages: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    constraints: tuple[str, ...] = ()
    redirected: tuple[str, ...] = ()  # the packages for which pyproject.toml names a source under [tool.uv.sources]


def read_requirements(folder: Path) -> Requirements:
    """Return a folder's requirements, which may be none. Raises InputError."""
    source = folder / "requirements.txt"
    if source.is_file():
        found = list(_read_lines(source, folder, is_constraint=False, depth=0))
    else:
        source = folder / "pyproject.toml"
        found = [(line, False) for line in _project_dependencies(source, [])] if source.is_file() else []
    kept = [(line, is_constraint) for line, is_constraint in found if not is_loggos(line)]
    for line, _ in kept:
        if _UNHASHABLE.search(line):
            shown = re.sub(r"//[^/\s]*@", "//", line)  # without a password
            raise InputError(f"{source}: {shown!r} cannot be locked by hash: build its wheel into the folder, and require that")
    return Requirements(
        source,
        packages=tuple(line for line, is_constraint in kept if not is_constraint and not line.startswith("-")),
        options=tuple(line for line, _ in kept if line.startswith("-")),
        constraints=tuple(line for line, is_constraint in kept if is_constraint and not line.startswith("-")),
        redirected=_redirected_packages(source) if kept and source.name == "pyproject.toml" else (),
    )


def is_loggos(line: str) -> bool:
    """Return whether a line of a requirements file requires Loggos itself."""
    return _LOGGOS.match(line) is not None


def logical_lines(text: str) -> list[str]:
    """Return the lines of a requirements file, with continuations joined, and without comments or empty lines."""
    lines = (re.sub(r"(^|\s)#.*", "", line) for line in text.replace("\\\n", " ").split("\n"))
    return [" ".join(line.split()) for line in lines if line.strip()]


def _read_lines(path: Path, folder: Path, *, is_constraint: bool, depth: int) -> Iterator[tuple[str, bool]]:
    if depth > INCLUDE_DEPTH_MAX:
        raise InputError(f"{path} includes itself: remove the line with -r or -c")
    for line in logical_lines(read_small_text(path)):
        if included := _INCLUDE.fullmatch(line):
            yield from _read_lines(path.parent / included[2], folder, is_constraint=bool(included[1]), depth=depth + 1)
        elif own := _OWN_PROJECT.fullmatch(line):
            extras = re.findall(r"[\w.-]+", own[1] or "")
            yield from ((dependency, False) for dependency in _project_dependencies(folder / "pyproject.toml", extras))
        else:
            yield line, is_constraint


def _redirected_packages(path: Path) -> tuple[str, ...]:
    table = tomllib.loads(read_small_text(path))
    for key in ("tool", "uv", "sources"):
        table = table[key] if isinstance(table.get(key), dict) else {}
    return tuple(name for name in table if not is_loggos(name))


def _project_dependencies(path: Path, extras: list[str]) -> list[str]:
    try:
        document = tomllib.loads(read_small_text(path))
        project = document.get("project", {})
        is_elsewhere = "dependencies" in project.get("dynamic", ()) or (not project and "poetry" in document.get("tool", {}))
        groups = [project.get("dependencies", []), *(project["optional-dependencies"][extra] for extra in extras)]
        dependencies = [" ".join(line.split()) for group in groups for line in group]
    except (tomllib.TOMLDecodeError, AttributeError, LookupError, TypeError) as error:
        raise InputError(f"{path}: its dependencies cannot be read: {error}") from None
    if is_elsewhere or not all(isinstance(group, list) for group in groups):
        raise InputError(f"{path} has no list `dependencies` under [project]: add one, or write a requirements.txt")
    return dependencies
