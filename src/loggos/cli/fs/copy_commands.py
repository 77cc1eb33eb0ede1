"""Verbs that move bytes. Each file appears whole or not at all, and none is replaced without -f."""

from __future__ import annotations

import errno
import os
import posixpath
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import nullcontext
from functools import partial
from itertools import chain, filterfalse
from typing import Any

from loggos.cli.fs.shell import FsShell, format_size, is_directory, parse_number, verb
from loggos.cli.fs.transfers import open_transfers
from loggos.client.files.atomic_write import atomic_local_file, is_temporary
from loggos.client.files.errors import os_error
from loggos.client.files.limits import PIECE_BYTES
from loggos.client.files.mirror import DirectoryMirror


def pair_with_targets(sources: list[str], target: str, is_into: bool) -> Iterator[tuple[str, str]]:
    """Into a folder, or the one source under that name."""
    if len(sources) > 1 and not is_into:
        raise os_error(errno.ENOTDIR, target, "several sources need a folder: make it, or end its name with /")
    return ((source, posixpath.join(target, posixpath.basename(source)) if is_into else target) for source in sources)


def cluster_targets(shell: FsShell, sources: list[str], text: str) -> Iterator[tuple[str, str]]:
    return pair_with_targets(
        sources, shell.path(text), text.endswith(("/", "/.")) or text == "." or shell.fs.isdir(shell.path(text))
    )


def _local_path(text: str) -> str:
    return os.path.abspath(text.removeprefix("file://"))


def _walk_local(shell: FsShell, source: str, target: str, above: tuple[str, ...] = ()) -> Iterator[tuple[str, str, int]]:
    """Its files with their targets and sizes; the folders are made on the way."""
    with shell.reporting_errors(source):
        if not os.path.isdir(source):
            yield source, target, os.path.getsize(source) if os.path.isfile(source) else _stream_size(source)
            return
        if (real := os.path.realpath(source)) in above:
            raise os_error(errno.ELOOP, source)
        shell.fs.makedirs(target, exist_ok=True)
        for name in sorted(os.listdir(source)):
            yield from _walk_local(shell, f"{source}/{name}", f"{target}/{name}", (*above, real))


def _stream_size(path: str) -> int:
    """A pipe or a device may go on for long, so it counts as large."""
    os.stat(path)
    return PIECE_BYTES + 1


@verb("put copyFromLocal", "[-f] [-t THREADS] [--replication N] [--blocksize BYTES] SOURCES... TARGET")
def _put(shell: FsShell, args: Any) -> None:
    """Local files and folders into the cluster. The source - is stdin."""
    options: dict[str, Any] = {name: parse_number(vars(args)[name]) for name in ("replication", "blocksize") if vars(args)[name]}
    if args.sources == ["-"]:
        with shell.fs.open(shell.path(args.target), "wb" if args.f else "xb", **options) as file:
            shutil.copyfileobj(sys.stdin.buffer, file, PIECE_BYTES)
        return
    options["mode"] = "overwrite" if args.f else "create"
    roots = cluster_targets(shell, list(map(_local_path, args.sources)), args.target)
    with open_transfers(shell, args.t) as transfers:
        found = [each for top in roots for each in _walk_local(shell, *top)]
        transfers.total = sum([size for _, _, size in found])
        for source, target, size in found:
            transfers.add(source, target, size, partial(shell.fs.put_file, source, target, **options))


def _copy_trees(
    shell: FsShell, args: Any, roots: Iterable[tuple[str, str]], exists: Callable[[str], bool], copy: Callable[..., None]
) -> None:
    """`copy`: makes a folder, too."""

    def copy_file(path: str, to: str, callback: Any) -> None:
        if not args.f and exists(to):
            raise os_error(errno.EEXIST, to)
        copy(path, to, callback)

    with open_transfers(shell, args.t) as transfers:
        for source, target in roots:
            found = [each for each in shell.expand([source], deep=True) if each[0] == source or not is_temporary(each[0])]
            transfers.total += sum([status["length"] for _, status in found])
            for path, status in found:
                to = posixpath.normpath(f"{target}/{posixpath.relpath(path, source)}")
                if is_directory(status):
                    with shell.reporting_errors(path):
                        copy(path, to)
                else:
                    transfers.add(path, to, status["length"], partial(copy_file, path, to))


@verb("get copyToLocal", "[-f] [-t THREADS] PATHS...")
def _get(shell: FsShell, args: Any) -> None:
    """Files and folders to this machine. The last of several paths is where to."""
    text = args.paths.pop() if len(args.paths) > 1 else "."
    sources = [path for path, _ in shell.expand(args.paths)]
    roots = pair_with_targets(sources, _local_path(text), text.endswith("/") or os.path.isdir(_local_path(text)))
    _copy_trees(shell, args, roots, os.path.isfile, shell.fs.get_file)


@verb("cp", "[-f] [-t THREADS] SOURCES... TARGET")
def _cp(shell: FsShell, args: Any) -> None:
    """Copy within the cluster."""
    roots = cluster_targets(shell, [path for path, _ in shell.expand(args.sources)], args.target)
    _copy_trees(shell, args, roots, shell.fs.exists, shell.fs.cp_file)


@verb("getmerge", "[-nl] SOURCES... TARGET")
def _getmerge(shell: FsShell, args: Any) -> None:
    """The files of folders, one after another, as one local file. -nl ends each with a line end."""
    paths = [path for top, _ in shell.expand(args.sources) for path, status in shell.walk(top) if not is_directory(status)]
    if not shell.exit_code:
        with atomic_local_file(_local_path(args.target)) as file:
            for path in filterfalse(is_temporary, paths):
                file.writelines(chain(shell.fs.stream(path), [b"\n"] * args.nl))


@verb("append appendToFile", "SOURCES... TARGET")
def _append(shell: FsShell, args: Any) -> None:
    """Local files to the end of a file. The source - is stdin."""
    for text in args.sources:
        with (
            nullcontext(sys.stdin.buffer) if text == "-" else open(_local_path(text), "rb") as source,
            shell.fs.open(shell.path(args.target), "ab") as file,
        ):
            shutil.copyfileobj(source, file, PIECE_BYTES)


@verb("mirror", "[--delete] [--dry-run] [--json] [-t THREADS] SOURCE TARGET")
def _mirror(shell: FsShell, args: Any) -> None:
    """Make a folder like another; each is a local path or any URL of fsspec's, such as loggos:///data. Every copy is read back
    and compared. Run it again to go on. --delete removes the files and folders that the source lacks."""
    root = shell.fs.unstrip_protocol("/")
    source, target = (url.replace("loggos:///", root, 1) for url in (args.source, args.target))
    mirror = DirectoryMirror(source, target, args.dry_run)
    were_same: list[bool] = []
    replaced = mirror.remove_conflicts(args.dry_run) if args.delete else 0
    for directory in () if args.dry_run else mirror.missing_directories():
        with shell.reporting_errors(directory):
            mirror.make_directory(directory)

    def sync_file(name: str, callback: Any) -> None:
        if not (is_same := mirror.is_same(name)) and not args.dry_run:
            mirror.copy(name, callback.relative_update)
        were_same.append(is_same)

    with open_transfers(shell, args.t) as transfers:
        transfers.total = total = sum(mirror.sizes.values())
        for name, size in mirror.sizes.items():
            transfers.add(name, name, size, partial(sync_file, name))
    counts = {"copied": were_same.count(False), "same": were_same.count(True), "deleted": replaced}
    if not shell.exit_code:
        counts["deleted"] += len(mirror.surplus) if args.delete else 0
        if not args.dry_run:
            mirror.finish(args.delete)
    elif args.delete and mirror.surplus:
        shell.report_error(OSError("surplus files were not deleted, because some files were not copied"))
    summary = ", ".join([f"{count:,} {what}" for what, count in counts.items()])
    shell.emit(f"{'would be: ' if args.dry_run else ''}{summary}; the source has {format_size(total)}B", counts)
