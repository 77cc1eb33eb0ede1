"""Finds the *assets* (static files) that a page, a script or a style sheet refers to, without I/O.

The reverse proxy fetches these files, to keep copies for browsers that still show an earlier release of a site
(docs/decisions/releases.md). A name is *hashed* if a bundler has put a hash of the content into it. *Code* means scripts and
style sheets, and a *chunk* is a file of code that a bundle loads on demand.

The text is searched with patterns and not parsed, so some results are not files. Each of those costs a request that gets 404.
Links to other pages are not followed, because a GET may have effects.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from itertools import islice
from string import ascii_letters, digits
from typing import Final

from loggos.protocols.assets import TYPES, is_asset, may_be_hashed

WINDOW_CHARS: Final = 16 << 10  # One call searches this much text, so that the event loop is not blocked for long.
_TABLE_CHARS_MAX: Final = 32 << 10  # the longest of webpack's tables of hashes (see below); enough for 2,000 chunks
_TABLES_MAX: Final = 4  # the most tables that are read in one window
_NAME_CHARS_MAX: Final = 250
_NAME_CHARS: Final = ascii_letters + digits + "_./@~%+$[]():-"
# A name is found by its extension, from which the search goes backwards over _NAME_CHARS.
_EXTENSION: Final = re.compile(rf"\.(?:{TYPES})(?![\w.(])")
# The parenthesis of a call such as "url(", after which a name begins. One after a slash is part of a name, as in Next.js's
# "/(shop)/".
_CALL: Final = re.compile(r"(?<!/)\(")
# webpack computes the names of chunks: e => "js/" + ({7: "about"}[e] || e) + "." + {7: "0a1b2c3d", ...}[e] + ".chunk.js"
_HASHES: Final = re.compile(r'\+"([.-])"\+\(?\{([^{}]*)\}\)?\[\w+\]\+"([a-z.]+)"')
# In that example, _HASHES matches from +"." on, _FOLDER matches "js/"+, and _ENTRY each chunk's number with its name or hash.
_FOLDER: Final = re.compile(r'"([\w./-]*/)"\+', re.ASCII)
_ENTRY: Final = re.compile(r'\b([0-9]{1,9}(?:e[0-9])?)(?:===\w+)?[:?]"([\w./~-]+)"', re.ASCII)


def referenced_paths(path: str, text: str, start: int = 0) -> list[str]:
    """Return the paths of the assets that `text`, the document at `path`, names within WINDOW_CHARS from `start`."""
    end = start + WINDOW_CHARS
    names = [*_literal_names(path, text, start, end), *_computed_names(text, start, end)]
    return [resolved for name in dict.fromkeys(names) for resolved in _resolved(path, name)]


def _literal_names(path: str, text: str, start: int, end: int) -> Iterator[str]:
    """Yield the names that are written out between two offsets.

    A name must look hashed, unless it is code in an attribute of an HTML page or in Next.js's folder static/. Such code may lead
    to hashed files.
    """
    for extension in _EXTENSION.finditer(text, start, end + _NAME_CHARS_MAX):
        before = _text_before(text, extension.start(), _NAME_CHARS_MAX)
        outside = before.rstrip(_NAME_CHARS)  # what precedes the name
        stem = _CALL.split(before[len(outside) :])[-1]
        name = stem + extension[0]
        is_attribute_of_page = outside.endswith(("=", '="', "='")) and not is_asset(path)
        is_of_next_js = name.startswith("static/")
        if may_be_hashed(name) or (is_code(name) and (is_attribute_of_page or is_of_next_js)):
            yield name


def _computed_names(text: str, start: int, end: int) -> Iterator[str]:
    """Yield the names of the chunks in those of webpack's tables of hashes that begin between two offsets."""
    for table in islice(_HASHES.finditer(text, start, end + _TABLE_CHARS_MAX), _TABLES_MAX):
        if table.start() < end:
            separator, hashes, suffix = table.groups()
            yield from _chunk_names(_text_before(text, table.start(), _TABLE_CHARS_MAX), separator, hashes, suffix)


def _text_before(text: str, offset: int, chars_max: int) -> str:
    return text[max(offset - chars_max, 0) : offset]


def is_code(path: str) -> bool:
    """Return whether a path is that of a script or a style sheet."""
    return path.endswith((".js", ".mjs", ".css"))


def _chunk_names(before: str, separator: str, hashes: str, suffix: str) -> Iterator[str]:
    """Yield the name of each chunk in the table `hashes`. The code `before` it has the folder, and the names of some chunks."""
    expression_start = max(before.rfind("=>"), before.rfind("return"), 0)
    expression = before[expression_start:]
    folders = _FOLDER.findall(expression)
    folder = folders[-1] if folders else ""
    names = dict(_ENTRY.findall(expression))
    for number, digest in _ENTRY.findall(hashes):
        name = names.get(number, int(float(number)))  # A minifier writes 1000 as 1e3.
        yield f"{folder}{name}{separator}{digest}{suffix}"


def _resolved(path: str, name: str) -> list[str]:
    """Return the absolute paths that a name in the document at `path` may mean.

    There may be several, because bundlers write some names relative to a base folder above the document, which is not known.
    """
    if name.startswith(("http:", "https:", "//")):  # Only the path is kept, since the other host may be a CDN for this site.
        return ["/" + name.split("/", 3)[-1]]
    folder = path[: path.rindex("/") + 1]
    bases = [folder]
    if not path.endswith(".css") and not name.startswith((".", "/")):
        top_folder, _, _ = name.partition("/")
        above, is_within, _ = path.rpartition(f"/{top_folder}/")
        # If /app/assets/a.js names "assets/b.js", the base is /app/. Otherwise, all likely bases are tried.
        bases = [f"{above}/"] if is_within and is_code(path) else [folder, f"{folder}../", "/"]
    return list(dict.fromkeys(posixpath.normpath(posixpath.join(base, name)) for base in bases))
