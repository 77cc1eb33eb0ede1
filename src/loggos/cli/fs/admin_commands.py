"""Verbs for snapshots, and for the health of the cluster."""

from __future__ import annotations

import time
from typing import Any, Final

from loggos.base.errors import ConfigError
from loggos.cli.fs.shell import FsShell, format_size, parse_number, verb
from loggos.cli.tables import show

_DIFF_MARKS: Final = {"MODIFY": "M", "CREATE": "+", "DELETE": "-", "RENAME": "R"}
_POLL_INTERVAL_S: Final = 0.5


@verb("snapshot", "ACTION FOLDER [NAMES...]")
def _snapshot(shell: FsShell, args: Any) -> None:
    """allow, disallow, create [NAME], ls, diff OLD [NEW], rename OLD NEW, rm NAME. Read one as FOLDER/.snapshot/NAME."""
    api, directory = shell.api, shell.path(args.folder)
    match args.action, *args.names:
        case ["allow" | "disallow" as action]:
            api.set(f"{action.upper()}SNAPSHOT", directory)
        case ["create", *name] if len(name) < 2:
            print("Created snapshot", shell.fs.create_snapshot(directory, *name))
        case ["ls"]:
            for each in api.get("GETSNAPSHOTLIST", directory):
                print(each["fullPath"])
        case ["diff", old, *new] if len(new) < 2:
            for each in api.get("GETSNAPSHOTDIFF", directory, oldsnapshotname=old, snapshotname="".join(new))["diffList"]:
                paths = [f"./{each[name]}".removesuffix("/") for name in ("sourcePath", "targetPath") if name in each]
                print(_DIFF_MARKS[each["type"]], " -> ".join(paths), sep="\t")
        case ["rename", old, later]:
            api.once("RENAMESNAPSHOT", directory, oldsnapshotname=old, snapshotname=later)
        case ["rm", old]:
            shell.fs.delete_snapshot(directory, old)
        case _:
            raise ConfigError("that is nothing to do with a snapshot: see `loggos fs snapshot --help`")


@verb("fsck", "[--json] [PATH]")
def _fsck(shell: FsShell, args: Any) -> None:
    """Files with missing blocks, and how many replicas lack. Exits with 1 if any is missing."""
    report = shell.api.get("FSCK", path := shell.path(args.path or "/"))
    lines = [f"{each['path']}: block {each['block']} is missing" for each in report["missing"]]
    lines.append("{files:,} files in {folders:,} folders, {bytes:,} bytes in {blocks:,} blocks".format_map(report))
    lines.append("{underReplicated:,} blocks lack replicas, {damagedReplicas:,} replicas are damaged".format_map(report))
    advice = f"has {report['missingFiles']:,} files that cannot be read whole: bring back nodes that are down, or restore them"
    shell.emit("\n".join([*lines, f"{path} {'is healthy' if report['healthy'] else advice}"]), report)
    shell.exit_code = int(not report["healthy"])


@verb("nodes", "[--json]")
def _nodes(shell: FsShell, args: Any) -> None:
    """What each node holds, and what it has scrubbed, found damaged and repaired since it started."""
    nodes, rows = shell.api.get("GETNODES"), []
    for each in nodes:
        state = (each["mode"] if each["live"] else f"{each['mode']}, down").removeprefix("service, ")
        sizes = [format_size(each[name]) for name in ("used", "free", "scrubbedBytes")]
        rows.append([str(each["node"]), state, f"{each['blocks']:,}", *sizes, str(each["damageFound"]), str(each["repaired"])])
    columns = "node", "state", "blocks", "used", "free", "scrubbed", "damage", "repaired"
    shell.emit("", nodes) if args.json else show("files", columns, rows)


@verb("scrub")
def _scrub(shell: FsShell, args: Any) -> None:
    """Let all nodes verify their replicas."""
    shell.api.set("SCRUB")
    print("the nodes have begun; `loggos fs nodes` shows how far they are")


@verb("balance", "[--threshold PERCENT]")
def _balance(shell: FsShell, args: Any) -> None:
    """Move blocks until all disks are about equally full. Within 10 percent, unless told."""
    last = None
    while (moving := shell.api.set("BALANCE", threshold=args.threshold))["moving"]:
        if moving != last:
            print(f"moving {moving['moving']} blocks, {format_size(moving['bytes'])}B", flush=True)
        last = moving
        time.sleep(_POLL_INTERVAL_S)
    print("balanced, as far as whole blocks allow")


@verb("maintenance", "NODE")
def _maintenance(shell: FsShell, args: Any) -> None:
    """Give a node no blocks, and do not replace it while it is away."""
    shell.api.set("SETNODE", node=parse_number(args.node), mode="maintenance")


@verb("recommission", "NODE")
def _recommission(shell: FsShell, args: Any) -> None:
    """End a node's maintenance or decommission."""
    shell.api.set("SETNODE", node=parse_number(args.node), mode="service")


@verb("decommission", "NODE")
def _decommission(shell: FsShell, args: Any) -> None:
    """Move all replicas off a node, and wait for that. It goes on if you stop waiting."""
    shell.api.set("SETNODE", node=(node := parse_number(args.node)), mode="decommission")
    last = None
    while needed := next(each["needed"] for each in shell.api.get("GETNODES") if each["node"] == node):
        if needed != last:
            print(f"{needed:,} blocks need node {node}; those with more replicas than other nodes serve always will", flush=True)
        last = needed
        time.sleep(_POLL_INTERVAL_S)
    print(f"no file needs node {node}")
