"""Verbs that change names and attributes."""

from __future__ import annotations

import errno
import re
import time
from typing import Any, Final

from loggos.base.errors import ConfigError
from loggos.cli.fs.copy_commands import cluster_targets
from loggos.cli.fs.shell import FsShell, is_directory, parse_number, verb
from loggos.client.files.errors import os_error
from loggos.client.files.webhdfs import FileStatus

_MODE_CLASSES: Final = {"u": 0o700, "g": 0o070, "o": 0o1007, "a": 0o1777}


@verb("mkdir", "[-p] PATHS...")
def _mkdir(shell: FsShell, args: Any) -> None:
    """Make folders. -p with their parents, and no complaint if they exist."""
    for path in map(shell.path, args.paths):
        with shell.reporting_errors(path):
            shell.fs.makedirs(path, exist_ok=True) if args.p else shell.fs.mkdir(path, create_parents=False)


@verb("touch touchz", "[-m] [-t TIME] PATHS...")
def _touch(shell: FsShell, args: Any) -> None:
    """Make empty files, or set when they were modified. TIME is as 20250131:235959."""
    try:
        at_s = time.mktime(time.strptime(args.t, "%Y%m%d:%H%M%S")) if args.t else None
    except ValueError:
        raise ConfigError(f"{args.t!r} is no time: write it as 20250131:235959") from None
    for path in map(shell.path, args.paths):
        with shell.reporting_errors(path):
            if shell.name == "touchz" and (shell.api.look(path) or {}).get("length"):
                raise os_error(errno.EINVAL, path, "Not a zero-length file")
            shell.fs.touch(path, truncate=False)
            if at_s is not None:
                shell.api.set("SETTIMES", path, modificationtime=int(at_s) * 1000)


@verb("mv", "SOURCES... TARGET")
def _mv(shell: FsShell, args: Any) -> None:
    """Rename, each in one step. Nothing is replaced."""
    for source, target in cluster_targets(shell, [path for path, _ in shell.expand(args.sources)], args.target):
        with shell.reporting_errors(source):
            shell.fs.rename_atomically(source, target)


@verb("rm rmr", "[-r] [-R] [-f] [-skipTrash] PATHS...")
def _rm(shell: FsShell, args: Any) -> None:
    """Delete, into the trash if the cluster keeps one. -r folders too, -f no complaint about what is not there."""
    trash = "" if args.skipTrash or not shell.api.get("GETSERVERDEFAULTS")["trashInterval"] else shell.api.get("GETTRASHROOT")

    def remove(path: str, status: FileStatus) -> None:
        if is_directory(status) and not (args.r or args.R or shell.name == "rmr"):
            raise os_error(errno.EISDIR, path)
        if not trash or f"{path}/".startswith(f"{trash}/") or path == "/":
            shell.api.delete(path, recursive=True)
            print(f"Deleted {path}")
            return
        destination, stamp = f"{trash}/Current", str(time.time_ns() // 1_000_000)
        *directories, name = path[1:].split("/")
        for directory in directories:
            destination += f"/{directory}{stamp if shell.fs.isfile(f'{destination}/{directory}') else ''}"
        shell.api.set("MKDIRS", destination, permission=700)
        destination += f"/{name}{stamp if shell.fs.exists(f'{destination}/{name}') else ''}"
        shell.fs.rename_atomically(path, destination)
        print(f"Moved: '{path}' to trash at: {destination}")

    if paths := [text for text in args.paths if not args.f or shell.glob(text)]:
        shell.for_each(paths, remove)


@verb("rmdir", "PATHS...")
def _rmdir(shell: FsShell, args: Any) -> None:
    """Delete folders that are empty."""
    shell.for_each(args.paths, lambda path, _: shell.fs.rmdir(path))


@verb("expunge", "[-immediate]")
def _expunge(shell: FsShell, args: Any) -> None:
    """Make a checkpoint of your trash, which the cluster deletes in time. -immediate empties it."""
    for trash, _ in shell.glob(shell.api.get("GETTRASHROOT")):
        for path, _ in list(shell.walk(trash)):
            if args.immediate:
                shell.api.delete(path, recursive=True)
            elif path == f"{trash}/Current":
                shell.fs.rename_atomically(path, f"{trash}/{time.strftime('%y%m%d%H%M%S', time.gmtime())}")


@verb("truncate", "[-w] LENGTH PATHS...")
def _truncate(shell: FsShell, args: Any) -> None:
    """Cut files to a length."""
    for path, _ in shell.expand(args.paths):
        with shell.reporting_errors(path):
            shell.fs.truncate(path, length := parse_number(args.length))
            print(f"Truncated {path} to length: {length}")


@verb("concat", "TARGET SOURCES...")
def _concat(shell: FsShell, args: Any) -> None:
    """Move the bytes of other files of its folder to a file's end."""
    shell.fs.concat(shell.path(args.target), list(map(shell.path, args.sources)))


def _parse_mode(text: str, status: FileStatus) -> int:
    if re.fullmatch("[01]?[0-7]{3}", text):
        return int(text, 8)
    mode = int(status["permission"], 8)
    for clause in text.split(","):
        if (match := re.fullmatch("([ugoa]*)([-+=])([rwxXt]*)", clause)) is None:
            raise ConfigError(f"{text!r} is no mode: write it as 750, or as u+w,go-rx")
        what = {"r": 0o444, "w": 0o222, "x": 0o111, "t": 0o1000, "X": 0o111 if is_directory(status) or mode & 0o111 else 0}
        who = min(sum({_MODE_CLASSES[letter] for letter in match[1] or "a"}), _MODE_CLASSES["a"])
        bits = who & sum({what[letter] for letter in match[3]})
        mode = {"+": mode | bits, "-": mode & ~bits, "=": mode & ~who | bits}[match[2]]
    return mode


@verb("chmod", "[-R] MODE PATHS...")
def _chmod(shell: FsShell, args: Any) -> None:
    """Set permissions, as 750 or u+w,go-rx."""
    shell.for_each(args.paths, lambda path, status: shell.fs.chmod(path, _parse_mode(args.mode, status)), deep=args.R)


@verb("chown chgrp", "[-R] OWNER PATHS...")
def _chown(shell: FsShell, args: Any) -> None:
    """Set OWNER, OWNER:GROUP or :GROUP."""
    owner, _, group = (f":{args.owner}" if shell.name == "chgrp" else args.owner).partition(":")
    shell.for_each(args.paths, lambda path, _: shell.fs.chown(path, owner or None, group or None), deep=args.R)


@verb("setrep", "[-R] [-w] COUNT PATHS...")
def _setrep(shell: FsShell, args: Any) -> None:
    """Set the replication of all files below. -w waits until they have it."""
    count = parse_number(args.count)
    for path, _ in shell.expand(args.paths, deep=True):
        with shell.reporting_errors(path):
            if shell.api.set("SETREPLICATION", path, replication=count):
                print(f"Replication {count} set: {path}")
    for path, _ in shell.expand(args.paths) if args.w else ():
        while shell.api.get("FSCK", path)["underReplicated"]:
            if count > sum([node["live"] and node["mode"] == "service" for node in shell.api.get("GETNODES")]):
                raise ConfigError(f"fewer than {count} nodes serve: the replication is set, and is reached when there are more")
            time.sleep(0.5)


@verb("setfacl", "[-R] [-b] [-k] [-m ENTRIES] [-x ENTRIES] [--set ENTRIES] PATHS...")
def _setfacl(shell: FsShell, args: Any) -> None:
    """Change ACLs, as with -m user:bob:rw-. -x removes entries, -k the defaults, -b all."""
    edits = {"b": "REMOVEACL", "k": "REMOVEDEFAULTACL", "m": "MODIFYACLENTRIES", "x": "REMOVEACLENTRIES", "set": "SETACL"}
    if len(chosen := [flag for flag in edits if vars(args)[flag]]) != 1:
        raise ConfigError("setfacl takes one of -b, -k, -m, -x and --set")
    entries = (args.m or args.x or args.set or "").split(",")
    entries = [each + ":" * (2 - each.removeprefix("default:").count(":")) for each in entries] if args.x else entries

    def edit(path: str, status: FileStatus) -> None:
        if own := [each for each in entries if is_directory(status) or not args.R or not each.startswith("default:")]:
            shell.api.set(edits[chosen[0]], path, aclspec=",".join(own) or None)

    shell.for_each(args.paths, edit, deep=args.R)


def _with_effective_permissions(entry: str, mask: str) -> str:
    left = "".join([letter if letter in mask else "-" for letter in entry[-3:]])
    return entry if entry.endswith(left) else f"{entry}\t#effective:{left}"


@verb("getfacl", "[-R] PATHS...")
def _getfacl(shell: FsShell, args: Any) -> None:
    """Show ACLs."""
    for path, status in shell.expand(args.paths, deep=args.R):
        entries, digits = shell.api.get("GETACLSTATUS", path)["entries"], map(int, status["permission"].zfill(3)[-3:])
        user, group, other = ("-r"[bits >> 2] + "-w"[bits >> 1 & 1] + "-x"[bits & 1] for bits in digits)
        access = [_with_effective_permissions(each, group) for each in entries if not each.startswith("default:")]
        lines = [
            f"user::{user}",
            *access,
            f"{'mask' if access else 'group'}::{group}",
            f"other::{other}",
            *entries[len(access) :],
        ]
        print(f"# file: {path}", f"# owner: {status['owner']}", f"# group: {status['group']}", *lines, "", sep="\n")


@verb("setfattr", "[-n NAME] [-v VALUE] [-x NAME] PATHS...")
def _setfattr(shell: FsShell, args: Any) -> None:
    """Set an extended attribute, as with -n user.colour -v red. -x removes one."""
    options = {"xattr.name": args.x or args.n, "xattr.value": args.v, "flag": "CREATE,REPLACE"}
    shell.for_each(args.paths, lambda path, _: shell.api.once("REMOVEXATTR" if args.x else "SETXATTR", path, **options))


@verb("getfattr", "[-R] [-d] [-n NAME] [-e ENCODING] PATHS...")
def _getfattr(shell: FsShell, args: Any) -> None:
    """Show extended attributes. As text, hex or base64."""
    for path, _ in shell.expand(args.paths, deep=args.R):
        found = shell.api.get("GETXATTRS", path, encoding=args.e or "text", **{"xattr.name": args.n})
        lines = [each["name"] + (f"={each['value']}" if each["value"] else "") for each in found]
        print(f"# file: {path}", *[line if line.isprintable() else repr(line)[1:-1] for line in lines], sep="\n")


@verb("quota", "[--names COUNT] [--space BYTES] PATHS...")
def _quota(shell: FsShell, args: Any) -> None:
    """Limit folders. Space counts all replicas; `none` lifts a quota; `count -q` shows them."""
    names, space = (None if text is None else -1 if text == "none" else parse_number(text) for text in (args.names, args.space))
    if names is None and space is None:
        raise ConfigError("quota takes --names, --space or both; `count -q` shows them")
    shell.for_each(args.paths, lambda path, _: shell.api.set("SETQUOTA", path, namespacequota=names, storagespacequota=space))
