"""Verbs for snapshots, and for the health of the cluster."""

from __future__ import annotations

import time
from typing import Any, Final

from loggos.base.errors import ConfigError
from loggos.cli.fs.shell import Shell, number, size_text, verb
from loggos.cli.tables import show

_MARKS: Final = {"MODIFY": "M", "CREATE": "+", "DELETE": "-", "RENAME": "R"}
_LOOK_S: Final = 0.5


@verb("snapshot", "ACTION FOLDER [NAMES...]")
def _snapshot(shell: Shell, given: Any) -> None:
    """allow, disallow, create [NAME], ls, diff OLD [NEW], rename OLD NEW, rm NAME. Read one as FOLDER/.snapshot/NAME."""
    api, folder = shell.api, shell.path(given.folder)
    match given.action, *given.names:
        case ["allow" | "disallow" as action]:
            api.set(f"{action.upper()}SNAPSHOT", folder)
        case ["create", *name] if len(name) < 2:
            print("Created snapshot", shell.fs.create_snapshot(folder, *name))
        case ["ls"]:
            for each in api.get("GETSNAPSHOTLIST", folder):
                print(each["fullPath"])
        case ["diff", old, *new] if len(new) < 2:
            for each in api.get("GETSNAPSHOTDIFF", folder, oldsnapshotname=old, snapshotname="".join(new))["diffList"]:
                paths = [f"./{each[name]}".removesuffix("/") for name in ("sourcePath", "targetPath") if name in each]
                print(_MARKS[each["type"]], " -> ".join(paths), sep="\t")
        case ["rename", old, later]:
            api.once("RENAMESNAPSHOT", folder, oldsnapshotname=old, snapshotname=later)
        case ["rm", old]:
            shell.fs.delete_snapshot(folder, old)
        case _:
            raise ConfigError("that is nothing to do with a snapshot: see `loggos fs snapshot --help`")


@verb("fsck", "[--json] [PATH]")
def _fsck(shell: Shell, given: Any) -> None:
    """Files with missing blocks, and how many replicas lack. Exits with 1 if any is missing."""
    report = shell.api.get("FSCK", path := shell.path(given.path or "/"))
    lines = [f"{each['path']}: block {each['block']} is missing" for each in report["missing"]]
    lines.append("{files:,} files in {folders:,} folders, {bytes:,} bytes in {blocks:,} blocks".format_map(report))
    lines.append("{underReplicated:,} blocks lack replicas, {damagedReplicas:,} replicas are damaged".format_map(report))
    advice = f"has {report['missingFiles']:,} files that cannot be read whole: bring back nodes that are down, or restore them"
    shell.say("\n".join([*lines, f"{path} {'is healthy' if report['healthy'] else advice}"]), report)
    shell.code = int(not report["healthy"])


@verb("nodes", "[--json]")
def _nodes(shell: Shell, given: Any) -> None:
    """What each node holds, and what it has scrubbed, found damaged and repaired since it started."""
    nodes, rows = shell.api.get("GETNODES"), []
    for each in nodes:
        state = (each["mode"] if each["live"] else f"{each['mode']}, down").removeprefix("service, ")
        sizes = [size_text(each[name]) for name in ("used", "free", "scrubbedBytes")]
        rows.append([str(each["node"]), state, f"{each['blocks']:,}", *sizes, str(each["damageFound"]), str(each["repaired"])])
    columns = "node", "state", "blocks", "used", "free", "scrubbed", "damage", "repaired"
    shell.say("", nodes) if given.json else show("files", columns, rows)


@verb("scrub")
def _scrub(shell: Shell, given: Any) -> None:
    """Let all nodes verify their replicas."""
    shell.api.set("SCRUB")
    print("the nodes have begun; `loggos fs nodes` shows how far they are")


@verb("balance", "[--threshold PERCENT]")
def _balance(shell: Shell, given: Any) -> None:
    """Move blocks until all disks are about equally full. Within 10 percent, unless told."""
    last = None
    while (moving := shell.api.set("BALANCE", threshold=given.threshold))["moving"]:
        if moving != last:
            print(f"moving {moving['moving']} blocks, {size_text(moving['bytes'])}B", flush=True)
        last = moving
        time.sleep(_LOOK_S)
    print("balanced, as far as whole blocks allow")


@verb("maintenance", "NODE")
def _maintenance(shell: Shell, given: Any) -> None:
    """Give a node no blocks, and do not replace it while it is away."""
    shell.api.set("SETNODE", node=number(given.node), mode="maintenance")


@verb("recommission", "NODE")
def _recommission(shell: Shell, given: Any) -> None:
    """End a node's maintenance or decommission."""
    shell.api.set("SETNODE", node=number(given.node), mode="service")


@verb("decommission", "NODE")
def _decommission(shell: Shell, given: Any) -> None:
    """Move all replicas off a node, and wait for that. It goes on if you stop waiting."""
    shell.api.set("SETNODE", node=(node := number(given.node)), mode="decommission")
    last = None
    while needed := next(each["needed"] for each in shell.api.get("GETNODES") if each["node"] == node):
        if needed != last:
            print(f"{needed:,} blocks need node {node}; those with more replicas than other nodes serve always will", flush=True)
        last = needed
        time.sleep(_LOOK_S)
    print(f"no file needs node {node}")
