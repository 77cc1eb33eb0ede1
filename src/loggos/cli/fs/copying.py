"""Verbs that move bytes. Each file appears whole or not at all, and none is replaced without -f."""

from __future__ import annotations

import errno
import os
import posixpath
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from itertools import chain, filterfalse
from typing import Any

from loggos.cli.fs.shell import Shell, is_folder, number, progress, size_text, verb
from loggos.client.files.draft import is_draft, local_draft
from loggos.client.files.limits import PIECE_BYTES
from loggos.client.files.mirror import Mirror
from loggos.client.files.refusals import failure


def targets(sources: list[str], target: str, is_into: bool) -> Iterator[tuple[str, str]]:
    """Into a folder, or the one source under that name."""
    if len(sources) > 1 and not is_into:
        raise failure(errno.ENOTDIR, target, "several sources need a folder: make it, or end its name with /")
    return ((source, posixpath.join(target, posixpath.basename(source)) if is_into else target) for source in sources)


def in_cluster(shell: Shell, sources: list[str], text: str) -> Iterator[tuple[str, str]]:
    return targets(sources, shell.path(text), text.endswith(("/", "/.")) or text == "." or shell.fs.isdir(shell.path(text)))


def _local(text: str) -> str:
    return os.path.abspath(text.removeprefix("file://"))


@verb("put copyFromLocal", "[-f] [--replication N] [--blocksize BYTES] SOURCES... TARGET")
def _put(shell: Shell, given: Any) -> None:
    """Local files and folders into the cluster. The source - is stdin."""
    options: dict[str, Any] = {name: number(vars(given)[name]) for name in ("replication", "blocksize") if vars(given)[name]}

    def put(source: str, target: str, above: tuple[str, ...]) -> None:
        with shell.trying(source):
            if (real := os.path.realpath(source)) in above:
                raise failure(errno.ELOOP, source)
            with progress(source) as callback:
                shell.fs.put_file(source, target, callback, "overwrite" if given.f else "create", **options)
            for name in sorted(os.listdir(source)) if os.path.isdir(source) else ():
                put(f"{source}/{name}", f"{target}/{name}", (*above, real))

    if given.sources == ["-"]:
        with shell.fs.open(shell.path(given.target), "wb" if given.f else "xb", **options) as file:
            shutil.copyfileobj(sys.stdin.buffer, file, PIECE_BYTES)
        return
    for source, target in in_cluster(shell, list(map(_local, given.sources)), given.target):
        put(source, target, ())


def _copy_tree(shell: Shell, source: str, target: str, is_taken: Callable[[str], bool], copy: Callable[[str, str], None]) -> None:
    for path, status in [each for each in shell.each([source], deep=True) if each[0] == source or not is_draft(each[0])]:
        with shell.trying(path):
            to = posixpath.normpath(f"{target}/{posixpath.relpath(path, source)}")
            if not is_folder(status) and is_taken(to):
                raise failure(errno.EEXIST, to)
            copy(path, to)


@verb("get copyToLocal", "[-f] PATHS...")
def _get(shell: Shell, given: Any) -> None:
    """Files and folders to this machine. The last of several paths is where to."""

    def get(path: str, to: str) -> None:
        with progress(path) as callback:
            shell.fs.get_file(path, to, callback)

    text = given.paths.pop() if len(given.paths) > 1 else "."
    sources = [path for path, _ in shell.each(given.paths)]
    for source, target in targets(sources, _local(text), text.endswith("/") or os.path.isdir(_local(text))):
        _copy_tree(shell, source, target, lambda to: not given.f and os.path.isfile(to), get)


@verb("cp", "[-f] SOURCES... TARGET")
def _cp(shell: Shell, given: Any) -> None:
    """Copy within the cluster."""
    for source, target in in_cluster(shell, [path for path, _ in shell.each(given.sources)], given.target):
        _copy_tree(shell, source, target, lambda to: not given.f and shell.fs.exists(to), shell.fs.cp_file)


@verb("getmerge", "[-nl] SOURCES... TARGET")
def _getmerge(shell: Shell, given: Any) -> None:
    """The files of folders, one after another, as one local file. -nl ends each with a line end."""
    paths = [path for top, _ in shell.each(given.sources) for path, status in shell.below(top) if not is_folder(status)]
    if not shell.code:
        with local_draft(_local(given.target)) as file:
            for path in filterfalse(is_draft, paths):
                file.writelines(chain(shell.fs.stream(path), [b"\n"] * given.nl))


@verb("append appendToFile", "SOURCES... TARGET")
def _append(shell: Shell, given: Any) -> None:
    """Local files to the end of a file. The source - is stdin."""
    for text in given.sources:
        with (
            nullcontext(sys.stdin.buffer) if text == "-" else open(_local(text), "rb") as source,
            shell.fs.open(shell.path(given.target), "ab") as file,
        ):
            shutil.copyfileobj(source, file, PIECE_BYTES)


@verb("mirror", "[--delete] [--dry-run] [--json] SOURCE TARGET")
def _mirror(shell: Shell, given: Any) -> None:
    """Make a folder like another; each is a local path or any URL of fsspec's, such as loggos:///data. Every copy is read back
    and compared. Run it again to go on. --delete removes files that the source has not."""
    mirror = Mirror(*[url.replace("loggos:///", f"loggos://{shell.fs.cluster}/", 1) for url in (given.source, given.target)])
    counts = {"copied": 0, "same": 0, "deleted": 0}
    with progress(given.source) as callback:
        callback.set_size(total := sum(mirror.sizes.values()))
        for name, size in mirror.sizes.items():
            with shell.trying(name):
                if (is_same := mirror.is_same(name)) or given.dry_run:
                    callback.relative_update(size)
                else:
                    mirror.copy(name, callback.relative_update)
                counts["same" if is_same else "copied"] += 1
    if not shell.code:
        counts["deleted"] = len(mirror.surplus) if given.delete else 0
        if not given.dry_run:
            mirror.finish(given.delete)
    said = ", ".join([f"{count:,} {what}" for what, count in counts.items()])
    shell.say(f"{'would be: ' if given.dry_run else ''}{said}; the source has {size_text(total)}B", counts)
