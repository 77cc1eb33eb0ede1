"""The file commands that copy data. Each copy appears whole or not at all, and no file is overwritten without -f."""

from __future__ import annotations

import errno
import os
import posixpath
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import nullcontext
from functools import partial
from itertools import chain
from typing import Annotated, Any, Final

from typer import Argument, Option

from loggos.base.errors import ConfigError
from loggos.base.file_modes import ALL_BITS, Permissions, allowed_bits
from loggos.cli.fs.app import fs_command
from loggos.cli.fs.shell import FsShell, is_directory, parse_number
from loggos.cli.fs.transfers import open_transfers
from loggos.cli.options import FILE_BYTES
from loggos.client.files.atomic_write import atomic_local_file, is_temporary
from loggos.client.files.bulk import Planned, copies, downloads, local_size, streams, uploads
from loggos.client.files.copy_modes import local_permissions, permissions_of
from loggos.client.files.errors import os_error
from loggos.client.files.limits import IDLE_CONNECTIONS_MAX, PIECE_BYTES
from loggos.client.files.transfers import Transfer
from loggos.client.files.webhdfs import FileStatus

PANEL: Final = "Copy"

Sources = Annotated[list[str], Argument(metavar="SOURCE", help="Paths or glob patterns in the cluster")]
LocalSources = Annotated[list[str], Argument(metavar="SOURCE", help="Local paths, or - for standard input")]
Target = Annotated[str, Argument(metavar="TARGET", help="Path in the cluster")]
Force = Annotated[bool, Option("-f", help="Overwrite existing files")]
Threads = Annotated[
    str | None, Option("-t", metavar="N", help=f"The most files to copy concurrently [default: {IDLE_CONNECTIONS_MAX}]")
]


def pair_with_targets(sources: list[str], target: str, is_into: bool) -> Iterator[tuple[str, str]]:
    """Pair each source with its target path: inside the directory `target` if `is_into`, and otherwise `target` itself."""
    if len(sources) > 1 and not is_into:
        raise os_error(errno.ENOTDIR, target, "several sources need a target directory: create it, or end its name with /")
    return ((source, posixpath.join(target, posixpath.basename(source)) if is_into else target) for source in sources)


def cluster_targets(shell: FsShell, sources: list[str], text: str) -> Iterator[tuple[str, str]]:
    """Pair each source with its target path in the cluster. `text` is the target argument, which may name a directory."""
    is_into = text.endswith(("/", "/.")) or text == "." or shell.fs.isdir(shell.path(text))
    return pair_with_targets(sources, shell.path(text), is_into)


def _local_path(text: str) -> str:
    path = text.removeprefix("file://")
    if not path:
        raise ConfigError("a local path is empty: write . for the working directory")
    return os.path.abspath(path)


def _copy_stream(source: Any, target: Any) -> None:
    """Copy a buffered file or pipe to its end. `read` would wait for a whole piece, and could ignore Ctrl-C until then."""
    while piece := source.read1(PIECE_BYTES):
        target.write(piece)


def _walk_local(shell: FsShell, source: str, target: str, above: tuple[str, ...] = ()) -> Iterator[Planned]:
    """Yield each file of a local tree, and create the target directories on the way.

    `above` holds the real paths of the directories that lead to `source`, to detect loops of symbolic links.
    """
    with shell.reporting_errors(source):
        if not os.path.isdir(source):
            yield Planned(source, target, local_size(source))
            return
        if (real := os.path.realpath(source)) in above:
            raise os_error(errno.ELOOP, source)
        shell.fs.put_file(source, target)
        for name in sorted(os.listdir(source)):
            yield from _walk_local(shell, f"{source}/{name}", f"{target}/{name}", (*above, real))


@fs_command("put", PANEL, alias="copyFromLocal")
def _put(
    shell: FsShell,
    sources: LocalSources,
    target: Target,
    force: Force = False,
    threads: Threads = None,
    replication: Annotated[str | None, Option(metavar="N", help="Replication factor [default: the cluster's]")] = None,
    blocksize: Annotated[
        int | None, FILE_BYTES.or_word("").option(help="Block size, such as 64MiB [default: the cluster's]")
    ] = None,
) -> None:
    """Upload local files and directories.

    Example: loggos fs put orders.csv /data/
    """
    given = {"replication": parse_number(replication) if replication else None, "blocksize": blocksize}
    options: dict[str, Any] = {name: value for name, value in given.items() if value is not None}
    if sources == ["-"]:
        with shell.fs.open(shell.path(target), "wb" if force else "xb", **options) as file:
            _copy_stream(sys.stdin.buffer, file)
        return
    options["mode"] = "overwrite" if force else "create"
    roots = cluster_targets(shell, list(map(_local_path, sources)), target)
    with open_transfers(shell, threads) as transfers:
        found = [each for root in roots for each in _walk_local(shell, *root)]
        transfers.total = sum([each.size or 0 for each in found])
        for transfer in uploads(shell.fs, found, **options):
            transfers.add(transfer)


def _copy_trees(
    shell: FsShell,
    sources: Mapping[str, FileStatus],
    roots: Iterable[tuple[str, str]],
    to_transfers: Callable[[list[Planned]], Iterable[Transfer]],
    threads: str | None,
) -> None:
    """Copy the cluster's files and directories recursively, for each (source, target) pair in `roots`."""
    with open_transfers(shell, threads) as transfers:
        plan = [each for source, target in roots for each in _walk_cluster(shell, source, sources[source], target)]
        transfers.total = sum([each.size or 0 for each in plan])
        for transfer in to_transfers(plan):
            transfers.add(transfer)


def _walk_cluster(shell: FsShell, source: str, top: FileStatus, target: str) -> Iterator[Planned]:
    """Yield the files and directories of a tree in the cluster, parents first, without the drafts of other writers."""
    for path, status in chain([(source, top)], shell.walk(source, deep=True) if is_directory(top) else ()):
        if path == source or not is_temporary(path):
            destination = posixpath.normpath(posixpath.join(target, path.removeprefix(source).lstrip("/")))
            yield Planned(path, destination, None if is_directory(status) else status["length"])


def _unless_present(transfer: Transfer) -> Transfer:
    """Make the download of a file fail if its target exists. Directories are merged."""

    def copy(callback: Any) -> None:
        if os.path.isfile(transfer.target):
            raise os_error(errno.EEXIST, transfer.target)
        transfer.copy(callback)

    return transfer if transfer.size is None else transfer._replace(copy=copy)


@fs_command("get", PANEL, alias="copyToLocal")
def _get(
    shell: FsShell,
    paths: Annotated[list[str], Argument(metavar="PATH", help="Paths in the cluster, then the local target")],
    force: Force = False,
    threads: Threads = None,
) -> None:
    """Download files and directories.

    A single path is downloaded into the working directory.

    Example: loggos fs get /data/orders.csv downloads/
    """

    def to_transfers(plan: list[Planned]) -> Iterator[Transfer]:
        return downloads(shell.fs, plan) if force else map(_unless_present, downloads(shell.fs, plan))

    target = paths.pop() if len(paths) > 1 else "."
    found = list(shell.expand(paths))
    is_into = target.endswith("/") or os.path.isdir(_local_path(target))
    roots = pair_with_targets([path for path, _ in found], _local_path(target), is_into)
    _copy_trees(shell, dict(found), roots, to_transfers, threads)


@fs_command("cp", PANEL)
def _cp(shell: FsShell, sources: Sources, target: Target, force: Force = False, threads: Threads = None) -> None:
    """Copy files and directories within the cluster.

    Example: loggos fs cp /data /backup
    """
    found = list(shell.expand(sources))
    roots = cluster_targets(shell, [path for path, _ in found], target)
    _copy_trees(shell, dict(found), roots, partial(copies, shell.fs, mode="overwrite" if force else "create"), threads)


@fs_command("getmerge", PANEL)
def _getmerge(
    shell: FsShell,
    sources: Sources,
    target: Annotated[str, Argument(metavar="TARGET", help="Local file")],
    newline: Annotated[bool, Option("-nl", help="Add a newline after each file")] = False,
) -> None:
    """Concatenate the files of directories into one local file.

    Example: loggos fs getmerge /counts counts.txt
    """
    roots = list(shell.expand(sources))
    files = [(path, status) for root, _ in roots for path, status in shell.walk(root) if not is_directory(status)]
    paths = [path for path, _ in files if not is_temporary(path)]
    allowed = ALL_BITS
    for _, status in (*roots, *files):
        allowed &= allowed_bits(permissions_of(status))
    if not shell.exit_code:
        with atomic_local_file(_local_path(target), allowed) as file:
            for pieces in streams(shell.fs, paths):
                file.writelines(chain(pieces(), [b"\n"] * newline))


@fs_command("append", PANEL, alias="appendToFile")
def _append(shell: FsShell, sources: LocalSources, target: Target) -> None:
    """Append local files to a file in the cluster.

    Example: loggos fs append today.log /logs/access.log
    """
    path = shell.path(target)
    for text in sources:
        permissions = Permissions() if text == "-" else local_permissions(_local_path(text))
        with (
            nullcontext(sys.stdin.buffer) if text == "-" else open(_local_path(text), "rb") as source,
            shell.fs.open(path, "ab", copy_of=permissions) as file,
        ):
            _copy_stream(source, file)
