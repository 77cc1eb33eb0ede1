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

from loggos.cli.fs.shell import Shell, is_folder, size_text, verb
from loggos.client.files.webhdfs import Status

_END_BYTES = 1024  # that head and tail show


def _letters(status: Status) -> str:
    return stat.filemode(int(status["permission"], 8) | (stat.S_IFDIR if is_folder(status) else stat.S_IFREG))


def _line(path: str, status: Status, for_people: bool) -> str:
    mode, when = _letters(status) + ("+" if status.get("aclBit") else " "), datetime.fromtimestamp(_seconds(status))
    who, size = f"{status['replication'] or '-':>3} {status['owner']} {status['group']}", size_text(status["length"], for_people)
    return f"{mode}{who} {size:>10} {when:%Y-%m-%d %H:%M} {path}"


def _seconds(status: Status, which: str = "modificationTime") -> int:
    return min(int(status[which]) // 1000, 250_000_000_000)  # datetime ends with the year 9999


@verb("ls", "[-R] [-d] [-h] [-C] [-t] [-S] [-r] [--json] [PATHS...]")
def _ls(shell: Shell, given: Any) -> None:
    """List. -R all below, -d folders themselves, -h sizes for people, -C only paths; by -t time or -S size, -r reversed."""
    for top in shell.each(given.paths):
        opens = is_folder(top[1]) and not given.d
        found = list(shell.below(top[0], deep=given.R)) if opens else [top]
        if given.t or given.S:
            found.sort(key=lambda each: -each[1]["modificationTime" if given.t else "length"])
        if opens and found and not given.R and not given.C:
            shell.say(f"Found {len(found)} items")
        for path, status in found[:: -1 if given.r else 1]:
            shell.say(path if given.C else _line(path, status, given.h), {"path": path, **status})


@verb("find", "PATHS... [-name PATTERN] [-iname PATTERN] [-type KIND] [-print] [-print0]")
def _find(shell: Shell, given: Any) -> None:
    """All paths below whose names match. KIND is f or d."""
    for path, status in shell.each(given.paths, deep=True):
        name, is_kind = posixpath.basename(path), given.type in (None, "d" if is_folder(status) else "f")
        if is_kind and fnmatch.fnmatch(name, given.name or "*") and fnmatch.fnmatch(name.lower(), (given.iname or "*").lower()):
            print(path, end="\0" if given.print0 else "\n")


def _show(shell: Shell, paths: list[str], start: int | None = None, end: int | None = None) -> None:
    shell.for_each(paths, lambda path, _: sys.stdout.buffer.writelines(shell.fs.stream(path, start, end)))


@verb("cat", "PATHS...")
def _cat(shell: Shell, given: Any) -> None:
    """Write files to stdout."""
    _show(shell, given.paths)


@verb("text", "PATHS...")
def _text(shell: Shell, given: Any) -> None:
    """As cat, and unpacked where a name ends as .gz or .bz2 do."""
    for path, _ in shell.each(given.paths):
        with shell.trying(path), shell.fs.open(path, compression="infer") as file:
            shutil.copyfileobj(file, sys.stdout.buffer)


@verb("head", "PATHS...")
def _head(shell: Shell, given: Any) -> None:
    """The first kilobyte."""
    _show(shell, given.paths, end=_END_BYTES)


@verb("tail", "PATHS...")
def _tail(shell: Shell, given: Any) -> None:
    """The last kilobyte."""
    _show(shell, given.paths, start=-_END_BYTES)


@verb("stat", "[--json] WORDS...")
def _stat(shell: Shell, given: Any) -> None:
    """Paths, perhaps after a format. It has %a %A mode, %b size, %F kind, %u %g, %n name, %o, %r, %x %X %y %Y times."""
    form = given.words.pop(0) if len(given.words) > 1 and "%" in given.words[0] else "%y"
    names = {"a": "permission", "b": "length", "g": "group", "o": "blockSize", "r": "replication", "u": "owner"}
    names |= {"X": "accessTime", "Y": "modificationTime"}
    for path, status in shell.each(given.words):
        said = {letter: str(status[name]) for letter, name in names.items()}
        said |= {each: f"{datetime.fromtimestamp(_seconds(status, names[each.upper()]), UTC):%F %T}" for each in "xy"}
        said |= {"A": _letters(status)[1:], "F": "directory" if is_folder(status) else "regular file"}
        said["n"] = posixpath.basename(path)
        parts = [said.get(part, part) if place % 2 else part for place, part in enumerate(re.split("%(.)", form))]
        shell.say("".join(parts), {"path": path, **status})


@verb("test", "[-e] [-d] [-f] [-s] [-z] [-r] [-w] PATH")
def _test(shell: Shell, given: Any) -> None:
    """Exit with 0 if it exists. And is: -d a folder, -f a file, -s not empty, -z empty, -r readable, -w writable."""
    found = [status for _, status in shell.matches(given.path)]
    fails = [(given.f if is_folder(each) else given.d) or (given.z if each["length"] else given.s) for each in found]
    shell.code = int(not found or any(fails))
    for path, _ in shell.matches(given.path) if given.r or given.w else ():
        shell.api.get("CHECKACCESS", path, fsaction=f"{'-r'[given.r]}{'-w'[given.w]}-")


@verb("du", "[-s] [-h] [-v] [--json] [PATHS...]")
def _du(shell: Shell, given: Any) -> None:
    """Size, and size with all replicas. Of each entry; -s of the whole. -v with a heading."""
    if given.v:
        shell.say("SIZE  DISK_SPACE_CONSUMED_WITH_ALL_REPLICAS  FULL_PATH_NAME")
    for top in shell.each(given.paths):
        for path, _ in [top] if given.s else shell.below(top[0]):
            with shell.trying(path):
                sums = shell.api.get("GETCONTENTSUMMARY", path)
                sizes = [f"{size_text(sums[name], given.h):<7}" for name in ("length", "spaceConsumed")]
                shell.say("  ".join([*sizes, path]), {"path": path, **sums})


@verb("count", "[-q] [-h] [-v] [--json] PATHS...")
def _count(shell: Shell, given: Any) -> None:
    """Folders, files and bytes. With -q first the quotas for names and space, each with what is left. -v with a heading."""
    if given.v:
        names = "QUOTA REM_QUOTA SPACE_QUOTA REM_SPACE_QUOTA " * given.q + "DIR_COUNT FILE_COUNT CONTENT_SIZE"
        shell.say(" ".join([*[f"{name:>12}" for name in names.split()], "PATHNAME"]))
    for path, _ in shell.each(given.paths):
        sums, cells = shell.api.get("GETCONTENTSUMMARY", path), []
        quotas = (sums["quota"], sums["directoryCount"] + sums["fileCount"]), (sums["spaceQuota"], sums["spaceConsumed"])
        for quota, used in quotas if given.q else ():
            cells += ["none", "inf"] if quota < 0 else [size_text(quota, given.h), size_text(quota - used, given.h)]
        cells += [size_text(sums[name], given.h) for name in ("directoryCount", "fileCount", "length")]
        shell.say(" ".join([*[f"{cell:>12}" for cell in cells], path]), {"path": path, **sums})


@verb("df", "[-h] [--json] [PATH]")
def _df(shell: Shell, given: Any) -> None:
    """Space of all nodes together."""
    space, name = shell.api.get("GETSTATUS"), f"loggos://{shell.fs.cluster}"
    sizes = "".join([f"{size_text(space[each], given.h):>16}" for each in ("capacity", "used", "remaining")])
    shell.say(f"{'Filesystem':<{len(name)}}{'Size':>16}{'Used':>16}{'Available':>16}  Use%")
    shell.say(f"{name}{sizes}  {space['used'] / max(space['capacity'], 1):4.0%}", space)


@verb("checksum", "PATHS...")
def _checksum(shell: Shell, given: Any) -> None:
    """As Hadoop gives it for the same bytes and block size."""
    for path, _ in shell.each(given.paths):
        total = shell.api.get("GETFILECHECKSUM", path)
        print(path, total["algorithm"], total["bytes"][: 2 * total["length"]], sep="\t")
