"""Verbs that change nothing."""

from __future__ import annotations

import fnmatch
import posixpath
import re
import shutil
import stat
import sys
from datetime import UTC, datetime
from typing import Any

from loggos.cli.fs.shell import FsShell, format_size, is_directory, verb
from loggos.client.files.webhdfs import FileStatus

_HEAD_TAIL_BYTES = 1024  # that head and tail show


def _mode_string(status: FileStatus) -> str:
    return stat.filemode(int(status["permission"], 8) | (stat.S_IFDIR if is_directory(status) else stat.S_IFREG))


def _listing_line(path: str, status: FileStatus, human_readable: bool) -> str:
    mode, when = _mode_string(status) + ("+" if status.get("aclBit") else " "), datetime.fromtimestamp(_timestamp_s(status))
    who, size = (
        f"{status['replication'] or '-':>3} {status['owner']} {status['group']}",
        format_size(status["length"], human_readable),
    )
    return f"{mode}{who} {size:>10} {when:%Y-%m-%d %H:%M} {path}"


def _timestamp_s(status: FileStatus, which: str = "modificationTime") -> int:
    return min(int(status[which]) // 1000, 250_000_000_000)  # datetime ends with the year 9999


@verb("ls", "[-R] [-d] [-h] [-C] [-t] [-S] [-r] [--json] [PATHS...]")
def _ls(shell: FsShell, args: Any) -> None:
    """List. -R all below, -d folders themselves, -h sizes for people, -C only paths; by -t time or -S size, -r reversed."""
    for top in shell.expand(args.paths):
        opens = is_directory(top[1]) and not args.d
        found = list(shell.walk(top[0], deep=args.R)) if opens else [top]
        if args.t or args.S:
            found.sort(key=lambda each: -each[1]["modificationTime" if args.t else "length"])
        if opens and found and not args.R and not args.C:
            shell.emit(f"Found {len(found)} items")
        for path, status in found[:: -1 if args.r else 1]:
            shell.emit(path if args.C else _listing_line(path, status, args.h), {"path": path, **status})


@verb("find", "PATHS... [-name PATTERN] [-iname PATTERN] [-type KIND] [-print] [-print0]")
def _find(shell: FsShell, args: Any) -> None:
    """All paths below whose names match. KIND is f or d."""
    for path, status in shell.expand(args.paths, deep=True):
        name, is_kind = posixpath.basename(path), args.type in (None, "d" if is_directory(status) else "f")
        if is_kind and fnmatch.fnmatch(name, args.name or "*") and fnmatch.fnmatch(name.lower(), (args.iname or "*").lower()):
            print(path, end="\0" if args.print0 else "\n")


def _write_contents(shell: FsShell, paths: list[str], start: int | None = None, end: int | None = None) -> None:
    shell.for_each(paths, lambda path, _: sys.stdout.buffer.writelines(shell.fs.stream(path, start, end)))


@verb("cat", "PATHS...")
def _cat(shell: FsShell, args: Any) -> None:
    """Write files to stdout."""
    _write_contents(shell, args.paths)


@verb("text", "PATHS...")
def _text(shell: FsShell, args: Any) -> None:
    """As cat, and unpacked where a name ends as .gz or .bz2 do."""
    for path, _ in shell.expand(args.paths):
        with shell.reporting_errors(path), shell.fs.open(path, compression="infer") as file:
            shutil.copyfileobj(file, sys.stdout.buffer)


@verb("head", "PATHS...")
def _head(shell: FsShell, args: Any) -> None:
    """The first kilobyte."""
    _write_contents(shell, args.paths, end=_HEAD_TAIL_BYTES)


@verb("tail", "PATHS...")
def _tail(shell: FsShell, args: Any) -> None:
    """The last kilobyte."""
    _write_contents(shell, args.paths, start=-_HEAD_TAIL_BYTES)


@verb("stat", "[--json] WORDS...")
def _stat(shell: FsShell, args: Any) -> None:
    """Paths, perhaps after a format. It has %a %A mode, %b size, %F kind, %u %g, %n name, %o, %r, %x %X %y %Y times."""
    form = args.words.pop(0) if len(args.words) > 1 and "%" in args.words[0] else "%y"
    names = {"a": "permission", "b": "length", "g": "group", "o": "blockSize", "r": "replication", "u": "owner"}
    names |= {"X": "accessTime", "Y": "modificationTime"}
    for path, status in shell.expand(args.words):
        values = {letter: str(status[name]) for letter, name in names.items()}
        values |= {each: f"{datetime.fromtimestamp(_timestamp_s(status, names[each.upper()]), UTC):%F %T}" for each in "xy"}
        values |= {"A": _mode_string(status)[1:], "F": "directory" if is_directory(status) else "regular file"}
        values["n"] = posixpath.basename(path)
        parts = [values.get(part, part) if place % 2 else part for place, part in enumerate(re.split("%(.)", form))]
        shell.emit("".join(parts), {"path": path, **status})


@verb("test", "[-e] [-d] [-f] [-s] [-z] [-r] [-w] PATH")
def _test(shell: FsShell, args: Any) -> None:
    """Exit with 0 if it exists. And is: -d a folder, -f a file, -s not empty, -z empty, -r readable, -w writable."""
    found = [status for _, status in shell.glob(args.path)]
    fails = [(args.f if is_directory(each) else args.d) or (args.z if each["length"] else args.s) for each in found]
    shell.exit_code = int(not found or any(fails))
    for path, _ in shell.glob(args.path) if args.r or args.w else ():
        shell.api.get("CHECKACCESS", path, fsaction=f"{'-r'[args.r]}{'-w'[args.w]}-")


@verb("du", "[-s] [-h] [-v] [--json] [PATHS...]")
def _du(shell: FsShell, args: Any) -> None:
    """Size, and size with all replicas. Of each entry; -s of the whole. -v with a heading."""
    if args.v:
        shell.emit("SIZE  DISK_SPACE_CONSUMED_WITH_ALL_REPLICAS  FULL_PATH_NAME")
    for top in shell.expand(args.paths):
        for path, _ in [top] if args.s else shell.walk(top[0]):
            with shell.reporting_errors(path):
                sums = shell.api.get("GETCONTENTSUMMARY", path)
                sizes = [f"{format_size(sums[name], args.h):<7}" for name in ("length", "spaceConsumed")]
                shell.emit("  ".join([*sizes, path]), {"path": path, **sums})


@verb("count", "[-q] [-h] [-v] [--json] PATHS...")
def _count(shell: FsShell, args: Any) -> None:
    """Folders, files and bytes. With -q first the quotas for names and space, each with what is left. -v with a heading."""
    if args.v:
        names = "QUOTA REM_QUOTA SPACE_QUOTA REM_SPACE_QUOTA " * args.q + "DIR_COUNT FILE_COUNT CONTENT_SIZE"
        shell.emit(" ".join([*[f"{name:>12}" for name in names.split()], "PATHNAME"]))
    for path, _ in shell.expand(args.paths):
        sums, cells = shell.api.get("GETCONTENTSUMMARY", path), []
        quotas = (sums["quota"], sums["directoryCount"] + sums["fileCount"]), (sums["spaceQuota"], sums["spaceConsumed"])
        for quota, used in quotas if args.q else ():
            cells += ["none", "inf"] if quota < 0 else [format_size(quota, args.h), format_size(quota - used, args.h)]
        cells += [format_size(sums[name], args.h) for name in ("directoryCount", "fileCount", "length")]
        shell.emit(" ".join([*[f"{cell:>12}" for cell in cells], path]), {"path": path, **sums})


@verb("df", "[-h] [--json] [PATH]")
def _df(shell: FsShell, args: Any) -> None:
    """Space of all nodes together."""
    space, name = shell.api.get("GETSTATUS"), f"loggos://{shell.fs.cluster}"
    sizes = "".join([f"{format_size(space[each], args.h):>16}" for each in ("capacity", "used", "remaining")])
    shell.emit(f"{'Filesystem':<{len(name)}}{'Size':>16}{'Used':>16}{'Available':>16}  Use%")
    shell.emit(f"{name}{sizes}  {space['used'] / max(space['capacity'], 1):4.0%}", space)


@verb("checksum", "PATHS...")
def _checksum(shell: FsShell, args: Any) -> None:
    """As Hadoop gives it for the same bytes and block size."""
    for path, _ in shell.expand(args.paths):
        total = shell.api.get("GETFILECHECKSUM", path)
        print(path, total["algorithm"], total["bytes"][: 2 * total["length"]], sep="\t")
