"""The file commands that change names, permissions and attributes."""

from __future__ import annotations

import errno
import re
import time
from functools import partial
from itertools import groupby
from typing import Annotated, Any, Final

from typer import Argument, Option

from loggos.base.errors import ConfigError
from loggos.base.run_ahead import run_ahead
from loggos.cli.exit_codes import CommandError, Situation
from loggos.cli.fs.app import Paths, Recursive, fs_command
from loggos.cli.fs.copy_commands import Sources, Target, cluster_targets
from loggos.cli.fs.shell import FsShell, is_directory, parse_number
from loggos.cli.options import FILE_BYTES
from loggos.client.files.errors import os_error
from loggos.client.files.trash import discard, goes_to_trash, trash_root
from loggos.client.files.webhdfs import FileStatus

_CHANGE: Final = "Create, move and delete"
_ATTRIBUTES: Final = "Permissions and attributes"
_MODE_CLASSES: Final = {"u": 0o700, "g": 0o070, "o": 0o1007, "a": 0o1777}

NewPaths = Annotated[list[str], Argument(metavar="PATH", help="Paths in the cluster")]


@fs_command("mkdir", _CHANGE)
def _mkdir(
    shell: FsShell,
    paths: NewPaths,
    parents: Annotated[bool, Option("-p", help="Create missing parents, and accept an existing directory")] = False,
) -> None:
    """Create directories.

    Example: loggos fs mkdir -p /data/2026
    """
    for path in map(shell.path, paths):
        with shell.reporting_errors(path):
            if parents:
                shell.fs.makedirs(path, exist_ok=True)
            else:
                shell.fs.mkdir(path, create_parents=False)


@fs_command("touch", _CHANGE, alias="touchz")
def _touch(
    shell: FsShell,
    paths: NewPaths,
    only_modification: Annotated[bool, Option("-m", help="Change only the modification time, as by default")] = False,
    timestamp: Annotated[str | None, Option("-t", metavar="TIME", help="Local time, as 20250131:235959 [default: now]")] = None,
) -> None:
    """Create empty files, or set the modification time of existing ones.

    Example: loggos fs touch /data/_READY
    """
    try:
        at_s = time.mktime(time.strptime(timestamp, "%Y%m%d:%H%M%S")) if timestamp else None
    except ValueError:
        raise ConfigError(f"{timestamp!r} is not a time: write it as 20250131:235959") from None
    for path in map(shell.path, paths):
        with shell.reporting_errors(path):
            if shell.name == "touchz" and (shell.api.look(path) or {}).get("length"):
                raise os_error(errno.EINVAL, path, "Not a zero-length file")
            shell.fs.touch(path, truncate=False)
            if at_s is not None:
                shell.api.set("SETTIMES", path, modificationtime=int(at_s) * 1000)


@fs_command("mv", _CHANGE)
def _mv(shell: FsShell, sources: Sources, target: Target) -> None:
    """Move or rename paths, each atomically. An existing file is never replaced.

    Example: loggos fs mv /incoming/orders.csv /data/
    """
    found = list(shell.expand(sources))
    moves = list(cluster_targets(shell, [path for path, _ in found], target))
    # The order matters if a move can create, take or contain the source or the destination of another.
    has_distinct_paths = len({path for move in moves for path in move}) == 2 * len(moves)
    are_independent = has_distinct_paths and not any(is_directory(status) for _, status in found)
    for group in [moves] if are_independent else [[move] for move in moves]:
        for (source, _), wait in run_ahead(lambda move: shell.fs.rename_atomically(*move), group):
            with shell.reporting_errors(source):
                wait()


@fs_command("rm", _CHANGE, alias="rmr")
def _rm(
    shell: FsShell,
    paths: Paths,
    recursive: Annotated[bool, Option("-r", "-R", help="Delete directories with their contents")] = False,
    force: Annotated[bool, Option("-f", help="Ignore paths that do not exist")] = False,
    skip_trash: Annotated[bool, Option("-skipTrash", help="Delete permanently")] = False,
) -> None:
    """Delete paths, or move them to the trash if the cluster has one.

    Example: loggos fs rm -r /tmp/scratch
    """
    trash = "" if skip_trash else trash_root(shell.fs)

    def remove(path: str, status: FileStatus) -> str:
        if is_directory(status) and not (recursive or shell.name == "rmr"):
            raise os_error(errno.EISDIR, path)
        moved = discard(shell.fs, path, trash)
        return f"Moved: '{path}' to trash at: {moved}" if moved else f"Deleted {path}"

    for text in [text for text in paths if not force or shell.glob(text)]:
        # A deletion of the trash must not overlap with a move into it.
        for _, alike in groupby(shell.expand([text]), lambda each: goes_to_trash(each[0], trash)):
            shell.change_paths(alike, remove)


@fs_command("rmdir", _CHANGE)
def _rmdir(shell: FsShell, paths: Paths) -> None:
    """Delete empty directories.

    Example: loggos fs rmdir /data/2025
    """
    shell.change_each(paths, lambda path, _: shell.fs.rmdir(path))


@fs_command("expunge", _CHANGE)
def _expunge(shell: FsShell, immediate: Annotated[bool, Option("-immediate", help="Empty the trash at once")] = False) -> None:
    """Checkpoint your trash. The cluster deletes a checkpoint when it expires.

    Example: loggos fs expunge -immediate
    """
    for trash, _ in shell.glob(shell.api.get("GETTRASHROOT")):
        for path, _ in list(shell.walk(trash)):
            if immediate:
                shell.api.delete(path, recursive=True)
            elif path == f"{trash}/Current":
                shell.fs.rename_atomically(path, f"{trash}/{time.strftime('%y%m%d%H%M%S', time.gmtime())}")


@fs_command("truncate", _CHANGE)
def _truncate(
    shell: FsShell,
    length_bytes: Annotated[int, FILE_BYTES.argument(help="Bytes to keep, such as 4096 or 10m")],
    paths: Paths,
    wait: Annotated[bool, Option("-w", help="Accepted for compatibility with Hadoop")] = False,
) -> None:
    """Truncate files to a length.

    Example: loggos fs truncate 0 /logs/access.log
    """
    for path, _ in shell.expand(paths):
        with shell.reporting_errors(path):
            shell.fs.truncate(path, length_bytes)
            print(f"Truncated {path} to length: {length_bytes}")


@fs_command("concat", _CHANGE)
def _concat(
    shell: FsShell,
    target: Target,
    sources: Annotated[list[str], Argument(metavar="SOURCE", help="Files in the target's directory")],
) -> None:
    """Append files to a target file, and delete the source files.

    Example: loggos fs concat /data/all /data/part-1 /data/part-2
    """
    shell.fs.concat(shell.path(target), list(map(shell.path, sources)))


def _parse_mode(text: str, status: FileStatus) -> int:
    """Return the permissions that an octal or symbolic mode gives to a path with this status."""
    if re.fullmatch("[01]?[0-7]{3}", text):
        return int(text, 8)
    mode = int(status["permission"], 8)
    for clause in text.split(","):
        if (match := re.fullmatch("([ugoa]*)([-+=])([rwxXt]*)", clause)) is None:
            raise ConfigError(f"{text!r} is not a mode: write it as 750, or as u+w,go-rx")
        rights = {"r": 0o444, "w": 0o222, "x": 0o111, "t": 0o1000, "X": 0o111 if is_directory(status) or mode & 0o111 else 0}
        classes = min(sum({_MODE_CLASSES[letter] for letter in match[1] or "a"}), _MODE_CLASSES["a"])
        bits = classes & sum({rights[letter] for letter in match[3]})
        mode = {"+": mode | bits, "-": mode & ~bits, "=": mode & ~classes | bits}[match[2]]
    return mode


@fs_command("chmod", _ATTRIBUTES)
def _chmod(
    shell: FsShell,
    mode: Annotated[str, Argument(metavar="MODE", help="Octal as 750, or symbolic as u+w,go-rx")],
    paths: Paths,
    recursive: Recursive = False,
) -> None:
    """Change permissions.

    Example: loggos fs chmod -R 750 /data
    """
    shell.change_each(paths, lambda path, status: shell.fs.chmod(path, _parse_mode(mode, status)), deep=recursive)


@fs_command("chown", _ATTRIBUTES, alias="chgrp")
def _chown(
    shell: FsShell,
    owner: Annotated[str, Argument(metavar="OWNER", help="OWNER, OWNER:GROUP or :GROUP; for chgrp, the group")],
    paths: Paths,
    recursive: Recursive = False,
) -> None:
    """Change the owner, the group, or both.

    Example: loggos fs chown -R etl:staff /data
    """
    user, _, group = (f":{owner}" if shell.name == "chgrp" else owner).partition(":")
    shell.change_each(paths, lambda path, _: shell.fs.chown(path, user or None, group or None), deep=recursive)


@fs_command("setrep", _ATTRIBUTES)
def _setrep(
    shell: FsShell,
    replication: Annotated[str, Argument(metavar="N", help="Replication factor")],
    paths: Paths,
    recursive: Annotated[bool, Option("-R", help="Accepted for compatibility with Hadoop")] = False,
    wait: Annotated[bool, Option("-w", help="Wait until the files have that many replicas")] = False,
) -> None:
    """Set the replication factor of files, and of all files below directories.

    Example: loggos fs setrep -w 2 /data
    """
    count = parse_number(replication)
    set_replication = partial(shell.api.set, "SETREPLICATION", replication=count)
    for path, _, is_set in shell.gather(shell.expand(paths, deep=True), set_replication):
        if is_set:
            print(f"Replication {count} set: {path}")
    for path, _ in shell.expand(paths) if wait else ():
        while shell.api.get("FSCK", path)["underReplicated"]:
            if count > sum([node["live"] and node["mode"] == "service" for node in shell.api.get("GETNODES")]):
                message = f"fewer than {count} nodes serve: the replication factor is set, and is reached when more nodes do"
                raise CommandError(Situation.NEGATIVE_RESULT, message)
            time.sleep(0.5)


@fs_command("setfacl", _ATTRIBUTES)
def _setfacl(
    shell: FsShell,
    paths: Paths,
    recursive: Recursive = False,
    remove_all: Annotated[bool, Option("-b", help="Remove all ACL entries")] = False,
    remove_default: Annotated[bool, Option("-k", help="Remove the default ACL")] = False,
    modify: Annotated[str | None, Option("-m", metavar="ENTRIES", help="Add or change entries")] = None,
    remove: Annotated[str | None, Option("-x", metavar="ENTRIES", help="Remove entries")] = None,
    replace: Annotated[str | None, Option("--set", metavar="ENTRIES", help="Replace the whole ACL")] = None,
) -> None:
    """Change access control lists.

    Example: loggos fs setfacl -m user:etl:rw- /data/orders.csv
    """
    operations = {"REMOVEACL": remove_all, "REMOVEDEFAULTACL": remove_default}
    operations |= {"MODIFYACLENTRIES": bool(modify), "REMOVEACLENTRIES": bool(remove), "SETACL": bool(replace)}
    chosen = [operation for operation, is_given in operations.items() if is_given]
    if len(chosen) != 1:
        raise ConfigError("setfacl takes exactly one of -b, -k, -m, -x and --set")
    entries = (modify or remove or replace or "").split(",")
    if remove:  # WebHDFS expects all three fields, also where the permissions are empty
        entries = [each + ":" * (2 - each.removeprefix("default:").count(":")) for each in entries]

    def edit(path: str, status: FileStatus) -> None:
        skips_defaults = recursive and not is_directory(status)  # only directories have default entries
        if own := [each for each in entries if not (skips_defaults and each.startswith("default:"))]:
            shell.api.set(chosen[0], path, aclspec=",".join(own) or None)

    shell.change_each(paths, edit, deep=recursive)


def _with_effective_permissions(entry: str, mask: str) -> str:
    effective = "".join([letter if letter in mask else "-" for letter in entry[-3:]])
    return entry if entry.endswith(effective) else f"{entry}\t#effective:{effective}"


@fs_command("getfacl", _ATTRIBUTES)
def _getfacl(shell: FsShell, paths: Paths, recursive: Recursive = False) -> None:
    """Show access control lists.

    Example: loggos fs getfacl /data
    """
    for path, status, acl in shell.gather(shell.expand(paths, deep=recursive), partial(shell.api.get, "GETACLSTATUS")):
        entries = acl["entries"]
        digits = map(int, status["permission"].zfill(3)[-3:])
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


@fs_command("setfattr", _ATTRIBUTES)
def _setfattr(
    shell: FsShell,
    paths: Paths,
    name: Annotated[str | None, Option("-n", metavar="NAME", help="Attribute to set")] = None,
    value: Annotated[str | None, Option("-v", metavar="VALUE", help="Value to set")] = None,
    remove: Annotated[str | None, Option("-x", metavar="NAME", help="Attribute to remove")] = None,
) -> None:
    """Set or remove an extended attribute.

    Example: loggos fs setfattr -n user.source -v crm /data/orders.csv
    """
    options: dict[str, Any] = {"xattr.name": remove or name, "xattr.value": value, "flag": "CREATE,REPLACE"}
    shell.for_each(paths, lambda path, _: shell.api.once("REMOVEXATTR" if remove else "SETXATTR", path, **options))


@fs_command("getfattr", _ATTRIBUTES)
def _getfattr(
    shell: FsShell,
    paths: Paths,
    recursive: Recursive = False,
    dump: Annotated[bool, Option("-d", help="Show all attributes, as by default")] = False,
    name: Annotated[str | None, Option("-n", metavar="NAME", help="Show only this attribute")] = None,
    encoding: Annotated[str, Option("-e", metavar="ENCODING", help="text, hex or base64")] = "text",
) -> None:
    """Show extended attributes.

    Example: loggos fs getfattr -d /data/orders.csv
    """
    options: dict[str, Any] = {"encoding": encoding, "xattr.name": name}
    read = partial(shell.api.get, "GETXATTRS", **options)
    for path, _, found in shell.gather(shell.expand(paths, deep=recursive), read):
        lines = [each["name"] + (f"={each['value']}" if each["value"] else "") for each in found]
        print(f"# file: {path}", *[line if line.isprintable() else repr(line)[1:-1] for line in lines], sep="\n")


@fs_command("quota", _ATTRIBUTES)
def _quota(
    shell: FsShell,
    paths: Paths,
    names: Annotated[str | None, Option(metavar="COUNT", help="Limit of files and directories, or none")] = None,
    space: Annotated[
        int | None, FILE_BYTES.or_word("none", -1).option(help="Limit of bytes, counting all replicas, or none")
    ] = None,
) -> None:
    """Set or clear the quotas of directories. `count -q` shows them.

    Example: loggos fs quota --space 10g /data
    """
    if names is None and space is None:
        raise ConfigError("quota takes --names, --space or both; `count -q` shows them")
    name_quota = None
    if names is not None:
        name_quota = -1 if names == "none" else parse_number(names)
    shell.for_each(paths, lambda path, _: shell.api.set("SETQUOTA", path, namespacequota=name_quota, storagespacequota=space))
