"""The file commands for operators: snapshots, health checks, balancing and taking nodes out of service."""

from __future__ import annotations

import time
from typing import Annotated, Final

from typer import Argument, Option

from loggos.base.errors import ConfigError
from loggos.base.plurals import counted
from loggos.base.sizes import format_size
from loggos.cli.fs.app import fs_command
from loggos.cli.fs.shell import FsShell
from loggos.cli.tables import show

_PANEL: Final = "Operate"
_DIFF_MARKS: Final = {"MODIFY": "M", "CREATE": "+", "DELETE": "-", "RENAME": "R"}
_POLL_INTERVAL_S: Final = 0.5

Node = Annotated[int, Argument(metavar="NODE", min=0, help="The node's id")]


@fs_command("snapshot", _PANEL)
def _snapshot(
    shell: FsShell,
    action: Annotated[str, Argument(metavar="ACTION", help="allow, disallow, create, ls, diff, rename or rm")],
    directory: Annotated[str, Argument(metavar="DIRECTORY", help="Directory in the cluster")],
    names: Annotated[list[str] | None, Argument(metavar="NAME", help="Snapshot names, depending on the action")] = None,
) -> None:
    """Manage the snapshots of a directory.

    `create` takes an optional name, `rm` one name, and `rename` the old and the new name. `diff` compares two snapshots, or one
    with the current state. A snapshot can be read at DIRECTORY/.snapshot/NAME.

    Example: loggos fs snapshot allow /data

    Example: loggos fs snapshot create /data monday
    """
    api = shell.api
    path = shell.path(directory)
    match action, *(names or ()):
        case ["allow" | "disallow"]:
            api.set(f"{action.upper()}SNAPSHOT", path)
        case ["create", *name] if len(name) < 2:
            print("Created snapshot", shell.fs.create_snapshot(path, *name))
        case ["ls"]:
            for each in api.get("GETSNAPSHOTLIST", path):
                print(each["fullPath"])
        case ["diff", old, *new] if len(new) < 2:
            for each in api.get("GETSNAPSHOTDIFF", path, oldsnapshotname=old, snapshotname="".join(new))["diffList"]:
                paths = [f"./{each[key]}".removesuffix("/") for key in ("sourcePath", "targetPath") if key in each]
                print(_DIFF_MARKS[each["type"]], " -> ".join(paths), sep="\t")
        case ["rename", old, renamed]:
            api.once("RENAMESNAPSHOT", path, oldsnapshotname=old, snapshotname=renamed)
        case ["rm", old]:
            shell.fs.delete_snapshot(path, old)
        case _:
            raise ConfigError("unknown snapshot action, or wrong number of names: see `loggos fs snapshot --help`")


@fs_command("fsck", _PANEL, has_json=True)
def _fsck(shell: FsShell, path: Annotated[str, Argument(metavar="PATH", help="Subtree to check")] = "/") -> None:
    """Report missing blocks and replicas. Exit with 1 if a block is missing.

    Example: loggos fs fsck /data
    """
    path = shell.path(path or "/")
    report = shell.api.get("FSCK", path)
    lines = [f"{each['path']}: block {each['block']} is missing" for each in report["missing"]]
    names = f"{counted(report['files'], 'file')} in {counted(report['folders'], 'directory', 'directories')}"
    lines.append(f"{names}, {counted(report['bytes'], 'byte')} in {counted(report['blocks'], 'block')}")
    lacking = counted(report["underReplicated"], "block is", "blocks are")
    lines.append(f"{lacking} under-replicated, {counted(report['damagedReplicas'], 'replica is', 'replicas are')} damaged")
    affected = counted(report["missingFiles"], "file")
    advice = f"has {affected} with missing blocks: restart the nodes that are down, or restore the files"
    shell.emit("\n".join([*lines, f"{path} {'is healthy' if report['healthy'] else advice}"]), report)
    shell.exit_code = int(not report["healthy"])


@fs_command("nodes", _PANEL, has_json=True)
def _nodes(shell: FsShell) -> None:
    """Show each node's blocks and space, and its scrubs and repairs since it started.

    Example: loggos fs nodes
    """
    nodes = shell.api.get("GETNODES")
    if shell.as_json:
        shell.emit("", nodes)
        return
    rows = []
    for each in nodes:
        state = (each["mode"] if each["live"] else f"{each['mode']}, down").removeprefix("service, ")
        sizes = [format_size(each[name]) for name in ("used", "free", "scrubbedBytes")]
        rows.append([str(each["node"]), state, f"{each['blocks']:,}", *sizes, str(each["damageFound"]), str(each["repaired"])])
    show("files", ("node", "state", "blocks", "used", "free", "scrubbed", "damage", "repaired"), rows)


@fs_command("scrub", _PANEL)
def _scrub(shell: FsShell) -> None:
    """Make all nodes verify the checksums of their replicas.

    Example: loggos fs scrub
    """
    shell.api.set("SCRUB")
    print("scrubbing has begun; `loggos fs nodes` shows its progress")


@fs_command("balance", _PANEL)
def _balance(
    shell: FsShell,
    threshold: Annotated[str | None, Option(metavar="PERCENT", help="Tolerated difference in disk use [default: 10]")] = None,
) -> None:
    """Move blocks until all disks are about equally full.

    Example: loggos fs balance --threshold 5
    """
    last = None
    while True:
        moving = shell.api.set("BALANCE", threshold=threshold)
        if not moving["moving"]:
            break
        if moving != last:
            print(f"moving {counted(moving['moving'], 'block')}, {format_size(moving['bytes'])}", flush=True)
        last = moving
        time.sleep(_POLL_INTERVAL_S)
    print("balanced, as far as whole blocks allow")


@fs_command("maintenance", _PANEL)
def _maintenance(shell: FsShell, node: Node) -> None:
    """Place no blocks on a node, and do not replace its replicas while it is down.

    Example: loggos fs maintenance 2
    """
    shell.api.set("SETNODE", node=node, mode="maintenance")


@fs_command("recommission", _PANEL)
def _recommission(shell: FsShell, node: Node) -> None:
    """Return a node to service after maintenance or decommissioning.

    Example: loggos fs recommission 2
    """
    shell.api.set("SETNODE", node=node, mode="service")


@fs_command("decommission", _PANEL)
def _decommission(shell: FsShell, node: Node) -> None:
    """Move all replicas off a node, and wait until that is done.

    The cluster keeps moving replicas if you interrupt the command. The command never finishes if a file's replication factor is
    above the number of remaining nodes.

    Example: loggos fs decommission 4
    """
    shell.api.set("SETNODE", node=node, mode="decommission")
    last = None
    while needed := next(each["needed"] for each in shell.api.get("GETNODES") if each["node"] == node):
        if needed != last:
            blocks_need = counted(needed, "block needs", "blocks need")
            print(f"{blocks_need} node {node}; a block with more replicas than remaining nodes always will", flush=True)
        last = needed
        time.sleep(_POLL_INTERVAL_S)
    print(f"no file needs node {node}")
