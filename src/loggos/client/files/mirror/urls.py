"""Opens the source or the target directory of a mirror (a recursive copy), given as an fsspec URL or a local path.

The result is a `Root`, which lists and reads that directory. Loggos's own file system and S3 have subclasses of it.
"""

from __future__ import annotations

import os
import re
from typing import Any, Final

import fsspec

from loggos.base.errors import ClientError
from loggos.base.extras import failed_import
from loggos.base.s3_listing import is_s3
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.files.mirror.loggos_root import LoggosRoot
from loggos.client.files.mirror.roots import LocalFiles, Root

# Matches the start of a URL. `chain` is fsspec's optional prefix of wrapping file systems, as in simplecache::s3://.
_URL: Final = re.compile(r"(?P<chain>\w+::)*(?P<scheme>[\w+.-]+)://")


def _resolve(url: str, profile: str) -> tuple[Any, str]:
    """Return the fsspec file system of a URL, and the path on it.

    fsspec takes every `::` as chaining two file systems. Here it does so only before another URL, so a file name may contain
    `::`.
    """
    if not url:
        raise ValueError("the path is empty")
    match = _URL.match(url)
    if match is None or url.startswith(("file://", "local://")):
        local = LocalFiles()
        is_url = url.startswith(("file:/", "local:/"))
        return local, os.path.realpath(local._strip_protocol(url) if is_url else os.path.expanduser(url))
    options = {"profile": profile} if profile and url.startswith("loggos://") else {}
    # fsspec parses the URL correctly if it has no "::", or if another URL follows the last "::".
    if "::" not in url or "://" in url.rpartition("::")[2]:
        fs, path = fsspec.core.url_to_fs(url, **options)
        return fs, path
    if match["chain"]:
        raise ValueError("a chained URL cannot have :: in its path")
    # The path has "::", which `url_to_fs` would split.
    fs_class = fsspec.get_filesystem_class(match["scheme"])
    return fs_class(**fs_class._get_kwargs_from_urls(url), **options), fs_class._strip_protocol(url)


def open_root(url: str, profile: str) -> Root:
    """Return the directory at a URL or a local path. Raises ClientError if the URL is invalid, or needs a missing package.

    `profile` is the path of the file with the user's credentials for loggos:// URLs, or "".
    """
    try:
        fs, path = _resolve(url, profile)
    except ImportError as error:
        raise ClientError(failed_import(url, error)) from None
    except ValueError as error:
        raise ClientError(f"{url} cannot be reached: {error}; install what its scheme needs, or correct it") from None
    if isinstance(fs, LoggosFileSystem):
        return LoggosRoot(url, fs, path)
    if is_s3(fs):
        from loggos.client.files.mirror.s3_root import S3Root  # needs the packages of s3fs

        return S3Root(url, fs, path)
    return Root(url, fs, path)
