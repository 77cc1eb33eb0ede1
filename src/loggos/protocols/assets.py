"""Recognises the *assets* of a web page, which are static files such as scripts, by their names.

A file whose name has a hash of its content never changes. So the reverse proxy and the replicas of a service can keep such files
for the open pages of an earlier release (docs/decisions/releases.md).

A bundler puts a hash of a file's content into its name. A hash in hexadecimal is easy to tell from a word. One of eight
letters and digits, as Vite, Rollup and esbuild write it, can be ambiguous: `index-abcdefgh.js` looks like `user-settings.js`.
"""

from __future__ import annotations

import re
from typing import Final

# The file extensions of assets, as alternatives of a regular expression.
TYPES: Final = "m?js|css|wasm|woff2?|[ot]tf|eot|svg|png|jpe?g|gif|webp|avif|ico|mp[34]|webm|ogg|wav|glb|webmanifest"
_VARIANTS: Final = r"(?:\.map)?(?:\.gz|\.br|\.zst)?"  # the further extensions of a source map or a precompressed file
_ASSET: Final = re.compile(rf"\.(?:{TYPES}){_VARIANTS}\Z", re.IGNORECASE)
# At least 8 hexadecimal digits between separators. One of them must be a letter, because digits alone may be a date.
_HEXADECIMAL: Final = re.compile(r"(?:\A|[._~-])(?=[0-9]*[a-f])[0-9a-f]{8,}[._]")
# Django puts 12 hexadecimal digits before the extension, also of other types: "app.0a1b2c3d4e5f.css".
_OF_DJANGO: Final = re.compile(rf"\.[0-9a-f]{{12}}\.(?:{TYPES}|json|html|txt|xml|pdf){_VARIANTS}\Z")
# Eight characters or a long number before the extension, where a short hash would be, as in "index-BxT3k_9a.js".
_SHORT: Final = re.compile(rf"(?:\A|[.-])([A-Za-z0-9_-]{{8}}|[0-9]{{9,}})(?:\.chunk|\.bundle|\.min)?\.(?:{TYPES}){_VARIANTS}\Z")
# Text that reads as words and numbers, such as "settings" or "v2-final", and so is probably no hash. Each part is a
# word of at least 3 letters, a number, or an abbreviation of 1 or 2 characters that stands between separators.
_WORDS: Final = re.compile(r"(?:[_-]?(?:[A-Za-z][a-z]{2,}|[0-9]+)|(?:\A|[_-])[a-z][a-z0-9]?(?![^_-]))+")
# Next.js, SvelteKit and Astro keep only hashed files in these folders. For some files, the hash is in a subfolder's name.
_IMMUTABLE: Final = re.compile(r"(?:\A|/)(?:[._]next/static|_app/immutable|_astro)/")


def is_hashed(path: str) -> bool:
    """Return whether a file's path clearly is that of an asset with a hash."""
    _, _, name = path.rpartition("/")
    if _IMMUTABLE.search(path) or _OF_DJANGO.search(name) or (_ASSET.search(name) and _HEXADECIMAL.search(name)):
        return True
    short = _SHORT.search(name)
    return short is not None and not _WORDS.fullmatch(short[1])


def may_be_hashed(path: str) -> bool:
    """Return whether a path is hashed, or has a word or a number where a hash would be."""
    _, _, name = path.rpartition("/")
    return _SHORT.search(name) is not None or is_hashed(path)


def is_asset(path: str) -> bool:
    """Return whether a path is that of a script, a style sheet, a font or a media file, with or without a hash."""
    return _ASSET.search(path) is not None or is_hashed(path)
