"""The file commands that only read."""

from __future__ import annotations

import errno
import fnmatch
import lzma
import posixpath
import re
import stat
import sys
import zipfile
import zlib
from collections.abc import Iterable
from compression import zstd
from datetime import UTC, datetime
from functools import partial
from itertools import batched, groupby
from typing import Annotated, Final

from typer import Argument, Option

from loggos.base.errors import ConfigError
from loggos.cli.exit_codes import Situation
from loggos.cli.fs.app import Paths, Recursive, fs_command
from loggos.cli.fs.shell import FsShell, hadoop_size, is_directory
from loggos.client.files.bulk import streams
from loggos.client.files.errors import os_error
from loggos.client.files.limits import PIECE_BYTES
from loggos.client.files.webhdfs import FileStatus

_PANEL: Final = "Read"
_HEAD_TAIL_BYTES: Final = 1024
_DECOMPRESSED_PIECE_BYTES: Final = 65_536

OptionalPaths = Annotated[
    list[str] | None, Argument(metavar="PATH", help="Paths or glob patterns [default: your home, or / without one]")
]
HumanReadable = Annotated[bool, Option("-h", help="Show sizes with units, such as 2.4 M")]
Header = Annotated[bool, Option("-v", help="Print a header line")]


def _mode_string(status: FileStatus) -> str:
    return stat.filemode(int(status["permission"], 8) | (stat.S_IFDIR if is_directory(status) else stat.S_IFREG))


def _listing_line(path: str, status: FileStatus, human_readable: bool) -> str:
    mode = _mode_string(status) + ("+" if status.get("aclBit") else " ")
    owner = f"{status['replication'] or '-':>3} {status['owner']} {status['group']}"
    size = hadoop_size(status["length"], human_readable)
    return f"{mode}{owner} {size:>10} {datetime.fromtimestamp(_timestamp_s(status)):%Y-%m-%d %H:%M} {path}"


def _timestamp_s(status: FileStatus, which: str = "modificationTime") -> int:
    return min(int(status[which]) // 1000, 250_000_000_000)  # datetime ends with the year 9999


@fs_command("ls", _PANEL, has_json=True)
def _ls(
    shell: FsShell,
    paths: OptionalPaths = None,
    recursive: Recursive = False,
    directories: Annotated[bool, Option("-d", help="List directories themselves, not their contents")] = False,
    human_readable: HumanReadable = False,
    only_paths: Annotated[bool, Option("-C", help="Print only the paths")] = False,
    by_time: Annotated[bool, Option("-t", help="Sort by modification time, newest first")] = False,
    by_size: Annotated[bool, Option("-S", help="Sort by size, largest first")] = False,
    reverse: Annotated[bool, Option("-r", help="Reverse the order")] = False,
) -> None:
    """List files and directories.

    Example: loggos fs ls -h /data
    """
    for root in shell.expand(paths or []):
        lists_contents = is_directory(root[1]) and not directories
        found = list(shell.walk(root[0], deep=recursive)) if lists_contents else [root]
        if by_time or by_size:
            found.sort(key=lambda each: -each[1]["modificationTime" if by_time else "length"])
        if lists_contents and found and not recursive and not only_paths:
            shell.emit(f"Found {len(found)} items")
        for path, status in reversed(found) if reverse else found:
            shell.emit(path if only_paths else _listing_line(path, status, human_readable), {"path": path, **status})


@fs_command("find", _PANEL)
def _find(
    shell: FsShell,
    paths: Paths,
    pattern: Annotated[str | None, Option("-name", metavar="PATTERN", help="Glob pattern for the name")] = None,
    folded_pattern: Annotated[str | None, Option("-iname", metavar="PATTERN", help="Glob pattern that ignores case")] = None,
    kind: Annotated[str | None, Option("-type", metavar="f|d", help="Only files, or only directories")] = None,
    print_lines: Annotated[bool, Option("-print", help="End each path with a newline, as by default")] = False,
    print_nul: Annotated[bool, Option("-print0", help="End each path with a NUL byte")] = False,
) -> None:
    """Find paths by name and type.

    Example: loggos fs find /data -name '*.csv'
    """
    if kind not in (None, "f", "d"):
        raise ConfigError(f"-type {kind} is unknown: give f for files or d for directories")
    for path, status in shell.expand(paths, deep=True):
        name = posixpath.basename(path)
        is_kind = kind in (None, "d" if is_directory(status) else "f")
        if is_kind and fnmatch.fnmatch(name, pattern or "*") and fnmatch.fnmatch(name.lower(), (folded_pattern or "*").lower()):
            print(path, end="\0" if print_nul else "\n")


def _write_output(pieces: Iterable[bytes]) -> None:
    """Write bytes to standard output. A failed write ends the command, and is not reported as an error of the file being read."""
    for piece in pieces:
        try:
            sys.stdout.buffer.write(piece)
        except BrokenPipeError:
            raise
        except OSError as error:
            raise Situation.OUTPUT_FAILED.error(reason=error.strerror) from None


def _decompression_errors() -> tuple[type[Exception], ...]:
    """Return what the decompressors raise for damaged data. lz4 raises RuntimeError."""
    return EOFError, ValueError, RuntimeError, zlib.error, lzma.LZMAError, zipfile.BadZipFile, zstd.ZstdError


def _write_contents(shell: FsShell, paths: list[str], start: int | None = None, end: int | None = None) -> None:
    for text in paths:
        matches = [path for path, _ in shell.expand([text])]
        for path, pieces in zip(matches, streams(shell.fs, matches, slice(start, end)), strict=True):
            with shell.reporting_errors(path):
                _write_output(pieces())


@fs_command("cat", _PANEL)
def _cat(shell: FsShell, paths: Paths) -> None:
    """Write files to standard output.

    Example: loggos fs cat '/counts/part-*'
    """
    _write_contents(shell, paths)


@fs_command("text", _PANEL)
def _text(shell: FsShell, paths: Paths) -> None:
    """Write files to standard output, decompressed according to their extension.

    Example: loggos fs text /logs/access.log.gz
    """

    def write_decompressed(path: str, _: FileStatus) -> None:
        try:
            with shell.fs.open(path, compression="infer") as file:
                _write_output(iter(lambda: file.read(_DECOMPRESSED_PIECE_BYTES), b""))
        except _decompression_errors() as error:
            raise os_error(errno.EINVAL, path, f"cannot decompress: {error}") from None

    shell.for_each(paths, write_decompressed)


@fs_command("head", _PANEL)
def _head(shell: FsShell, paths: Paths) -> None:
    """Print the first 1,024 bytes of files.

    Example: loggos fs head /data/orders.csv
    """
    _write_contents(shell, paths, end=_HEAD_TAIL_BYTES)


@fs_command("tail", _PANEL)
def _tail(shell: FsShell, paths: Paths) -> None:
    """Print the last 1,024 bytes of files.

    Example: loggos fs tail /logs/access.log
    """
    _write_contents(shell, paths, start=-_HEAD_TAIL_BYTES)


@fs_command("stat", _PANEL, has_json=True)
def _stat(
    shell: FsShell, words: Annotated[list[str], Argument(metavar="[FORMAT] PATH", help="An optional format, then paths")]
) -> None:
    """Print the attributes of paths in a given format.

    The format can contain %a and %A (permissions, octal and symbolic), %b (size), %F (type), %u (owner), %g (group), %n (name),
    %o (block size), %r (replication), %x and %y (access and modification time in UTC), and %X and %Y (those times in
    milliseconds). The default is %y.

    Example: loggos fs stat '%n %b' /data/orders.csv
    """
    template = words.pop(0) if len(words) > 1 and "%" in words[0] else "%y"
    keys = {"a": "permission", "b": "length", "g": "group", "o": "blockSize", "r": "replication", "u": "owner"}
    keys |= {"X": "accessTime", "Y": "modificationTime"}
    for path, status in shell.expand(words):
        values = {letter: str(status[key]) for letter, key in keys.items()}
        values |= {each: f"{datetime.fromtimestamp(_timestamp_s(status, keys[each.upper()]), UTC):%F %T}" for each in "xy"}
        values |= {"A": _mode_string(status)[1:], "F": "directory" if is_directory(status) else "regular file"}
        values["n"] = posixpath.basename(path)
        pieces = [values.get(piece, piece) if at % 2 else piece for at, piece in enumerate(re.split("%(.)", template))]
        shell.emit("".join(pieces), {"path": path, **status})


@fs_command("test", _PANEL)
def _test(
    shell: FsShell,
    path: Annotated[str, Argument(metavar="PATH", help="A path or glob pattern")],
    exists: Annotated[bool, Option("-e", help="It exists, as by default")] = False,
    directory: Annotated[bool, Option("-d", help="It is a directory")] = False,
    file: Annotated[bool, Option("-f", help="It is a file")] = False,
    not_empty: Annotated[bool, Option("-s", help="Its length is above 0")] = False,
    empty: Annotated[bool, Option("-z", help="Its length is 0")] = False,
    readable: Annotated[bool, Option("-r", help="You may read it")] = False,
    writable: Annotated[bool, Option("-w", help="You may write it")] = False,
) -> None:
    """Exit with 0 if a path exists and passes the given checks, and otherwise with 1.

    Example: loggos fs test -d /data
    """
    found = shell.glob(path)
    has_wrong_type = any(file if is_directory(status) else directory for _, status in found)
    has_wrong_length = any(empty if status["length"] else not_empty for _, status in found)
    shell.exit_code = int(not found or has_wrong_type or has_wrong_length)
    for each, _ in found if readable or writable else ():
        shell.api.get("CHECKACCESS", each, fsaction=f"{'-r'[readable]}{'-w'[writable]}-")


@fs_command("du", _PANEL, has_json=True)
def _du(
    shell: FsShell,
    paths: OptionalPaths = None,
    summarize: Annotated[bool, Option("-s", help="Print one total for each path, instead of its entries")] = False,
    human_readable: HumanReadable = False,
    header: Header = False,
) -> None:
    """Show the size of files and directories, and the disk space that all their replicas use.

    Example: loggos fs du -s -h /data
    """
    if header:
        shell.emit("SIZE  DISK_SPACE_CONSUMED_WITH_ALL_REPLICAS  FULL_PATH_NAME")
    for root in shell.expand(paths or []):
        found = [root] if summarize else shell.walk(root[0])
        for path, _, sums in shell.gather(found, partial(shell.api.get, "GETCONTENTSUMMARY")):
            sizes = [f"{hadoop_size(sums[name], human_readable):<7}" for name in ("length", "spaceConsumed")]
            shell.emit("  ".join([*sizes, path]), {"path": path, **sums})


@fs_command("count", _PANEL, has_json=True)
def _count(
    shell: FsShell,
    paths: Paths,
    with_quotas: Annotated[bool, Option("-q", help="First show the name and space quotas, and what remains of each")] = False,
    human_readable: HumanReadable = False,
    header: Header = False,
) -> None:
    """Count directories, files and bytes.

    Example: loggos fs count -q -v /data
    """
    if header:
        names = "QUOTA REM_QUOTA SPACE_QUOTA REM_SPACE_QUOTA " * with_quotas + "DIR_COUNT FILE_COUNT CONTENT_SIZE"
        shell.emit(" ".join([*[f"{name:>12}" for name in names.split()], "PATHNAME"]))
    for path, _, sums in shell.gather(shell.expand(paths), partial(shell.api.get, "GETCONTENTSUMMARY")):
        quotas = (sums["quota"], sums["directoryCount"] + sums["fileCount"]), (sums["spaceQuota"], sums["spaceConsumed"])
        columns = []
        for quota, used in quotas if with_quotas else ():
            columns += ["none", "inf"] if quota < 0 else [hadoop_size(size, human_readable) for size in (quota, quota - used)]
        columns += [hadoop_size(sums[name], human_readable) for name in ("directoryCount", "fileCount", "length")]
        shell.emit(" ".join([*[f"{column:>12}" for column in columns], path]), {"path": path, **sums})


@fs_command("df", _PANEL, has_json=True)
def _df(
    shell: FsShell,
    path: Annotated[str | None, Argument(metavar="PATH", help="Accepted for compatibility with Hadoop")] = None,
    human_readable: HumanReadable = False,
) -> None:
    """Show the capacity, used space and free space of the cluster.

    Example: loggos fs df -h
    """
    space = shell.api.get("GETSTATUS")
    name = f"loggos://{shell.fs.cluster}"
    sizes = "".join([f"{hadoop_size(space[each], human_readable):>16}" for each in ("capacity", "used", "remaining")])
    shell.emit(f"{'Filesystem':<{len(name)}}{'Size':>16}{'Used':>16}{'Available':>16}  Use%")
    shell.emit(f"{name}{sizes}  {space['used'] / max(space['capacity'], 1):4.0%}", space)


@fs_command("checksum", _PANEL)
def _checksum(shell: FsShell, paths: Paths) -> None:
    """Print the checksum that Hadoop computes for the same bytes and block size.

    Example: loggos fs checksum /data/orders.csv
    """
    for is_small, alike in groupby(shell.expand(paths), lambda each: each[1]["length"] <= PIECE_BYTES):
        for group in [alike] if is_small else batched(alike, 1, strict=True):  # A node reads the whole file.
            for path, _, total in shell.gather(group, partial(shell.api.get, "GETFILECHECKSUM")):
                print(path, total["algorithm"], total["bytes"][: 2 * total["length"]], sep="\t")
