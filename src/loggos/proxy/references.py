"""Finds the assets that a page, a script or a style sheet refers to, without I/O (docs/decisions/releases.md).

Nothing is parsed, so some results are no files. Each of those costs a request that gets 404.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from itertools import islice
from string import ascii_letters, digits
from typing import Final

from loggos.protocols.assets import TYPES, is_asset, may_be_hashed

WINDOW_CHARS: Final = 16 << 10  # are searched at a time, so that requests do not wait
_TABLE_CHARS_MAX: Final = 32 << 10  # enough for 2,000 chunks
_TABLES_MAX: Final = 4  # in one window
_NAME_CHARS_MAX: Final = 250
_NAME_CHARS: Final = ascii_letters + digits + "_./@~%+$[]():-"
_EXTENSION: Final = re.compile(rf"\.(?:{TYPES})(?![\w.(])")
_CALL: Final = re.compile(r"(?<!/)\(")  # as in "url(", whereas Next.js has folders like "/(shop)/"
# webpack computes the names of chunks: e => "js/" + ({7: "about"}[e] || e) + "." + {7: "0a1b2c3d", ...}[e] + ".chunk.js"
_HASHES: Final = re.compile(r'\+"([.-])"\+\(?\{([^{}]*)\}\)?\[\w+\]\+"([a-z.]+)"')
_FOLDER: Final = re.compile(r'"([\w./-]*/)"\+', re.ASCII)
_ENTRY: Final = re.compile(r'\b([0-9]{1,9}(?:e[0-9])?)(?:===\w+)?[:?]"([\w./~-]+)"', re.ASCII)


def referenced_paths(path: str, text: str, start: int = 0) -> list[str]:
    """Return the paths that the document at `path` names within WINDOW_CHARS from `start`. A page's code needs no hash."""
    end = start + WINDOW_CHARS
    names = []
    for found in _EXTENSION.finditer(text, start, end + _NAME_CHARS_MAX):
        before = text[max(found.start() - _NAME_CHARS_MAX, 0) : found.start()]
        outside = before.rstrip(_NAME_CHARS)
        name = _CALL.split(before[len(outside) :])[-1] + found[0]
        is_attribute = outside.endswith(("=", '="', "='")) and not is_asset(path)
        if may_be_hashed(name) or (is_code(name) and (is_attribute or name.startswith("static/"))):  # the latter of Next.js
            names.append(name)
    for found in islice(_HASHES.finditer(text, start, end + _TABLE_CHARS_MAX), _TABLES_MAX):
        if found.start() < end:
            names += _chunk_names(text[max(found.start() - _TABLE_CHARS_MAX, 0) : found.start()], *found.groups())
    return [each for name in dict.fromkeys(names) for each in _resolved(path, name)]


def is_code(path: str) -> bool:
    """Return whether a path is that of a script or a style sheet."""
    return path.endswith((".js", ".mjs", ".css"))


def _chunk_names(before: str, separator: str, hashes: str, suffix: str) -> Iterator[str]:
    expression = before[max(before.rfind("=>"), before.rfind("return"), 0) :]
    folder = "".join(_FOLDER.findall(expression)[-1:])
    names = dict(_ENTRY.findall(expression))
    for number, digest in _ENTRY.findall(hashes):
        yield f"{folder}{names.get(number, int(float(number)))}{separator}{digest}{suffix}"


def _resolved(path: str, name: str) -> list[str]:
    """Return where a name may be. Bundlers write some relative to a base, which is above the document."""
    if name.startswith(("http:", "https:", "//")):  # another host may be a CDN in front of this one
        return ["/" + name.split("/", 3)[-1]]
    folder = path[: path.rindex("/") + 1]
    bases = [folder]
    if not path.endswith(".css") and not name.startswith((".", "/")):
        above, is_within, _ = path.rpartition(f"/{name.partition('/')[0]}/")
        bases = [f"{above}/"] if is_within and is_code(path) else [folder, f"{folder}../", "/"]
    return list(dict.fromkeys(posixpath.normpath(posixpath.join(base, name)) for base in bases))
