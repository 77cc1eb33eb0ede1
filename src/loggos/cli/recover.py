"""The messages and the confirmation prompt of `loggos recover`."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

from loggos.backups.restore.recovery import RecoverySummary, recover, rejoin
from loggos.base.errors import ConfigError
from loggos.cli.options import is_confirmed

PARTITIONS_SHOWN = 10
REJOIN = (
    "This node's log will be set aside, and the node will copy the log of the recovered cluster. Its blocks and partitions\n"
    "stay. Do this only after `loggos recover` has succeeded on another node."
)


def parse_voter_ids(text: str) -> list[int]:
    """Parse node ids written as `1,2,3`. Raises ConfigError."""
    try:
        found = sorted({int(word) for word in text.split(",")})
    except ValueError:
        found = []
    if not found or found[0] < 1:
        raise ConfigError(f"--voters {text!r}: write node ids, such as 1,2,3")
    return found


def describe(summary: RecoverySummary) -> str:
    """Describe what a node's data directory holds, and what would be lost if the cluster were rebuilt from it alone."""
    identity = summary.identity
    written = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(summary.wall_ms / 1000))
    owner = f"node {identity.node} of cluster {identity.cluster!r}"
    lines = [f"This is the data of {owner}: {summary.znodes} znodes, up to operation {summary.index}, written at {written}."]
    lines.append(f"Its log reaches ballot {summary.ballot}. The cluster will run the consensus engine {identity.consensus}.")
    lines += [f"Not all of it can be read: {damage}." for damage in summary.damages]
    others = ", ".join(str(voter) for voter in (*identity.voters, *summary.learners) if voter != identity.node)
    lines += [
        "It will become the state of a new cluster. Acknowledged writes that this node lacks are lost permanently.",
        "All sessions expire, which releases their locks. Do this only if a majority of the cluster cannot be restored, and only",
        "on the node with the highest ballot, and among those with the latest operation.",
    ]
    if partitions := summary.partitions_elsewhere:
        shown = ", ".join(partitions[:PARTITIONS_SHOWN]) + (", …" if len(partitions) > PARTITIONS_SHOWN else "")
        lines.append(f"Partitions that are offline until another node returns with its data: {len(partitions)} ({shown}).")
    if summary.blocks_elsewhere:
        lines.append(f"Blocks that are unreadable until another node returns with its data: {summary.blocks_elsewhere}.")
    if others:
        lines.append(f"Then run `loggos recover --rejoin` on each of nodes {others} that still has data.")
    if summary.learners:
        lines.append("This node becomes the only voter. The others vote again when they return; remove those that are gone.")
    lines.append("Do not empty the data directories of other nodes: they may hold the only replica of a block or partition.")
    return "\n".join(lines)


def _agrees_to(description: str, yes: bool) -> bool:
    """Print the description and ask for confirmation, unless `yes`. Raises ConfigError if there is no terminal to ask on."""
    print(description, flush=True)
    return yes or is_confirmed()


def run(data: Path, yes: bool, rejoins: bool = False, **options: Any) -> int:
    """Make a stopped node's data the state of a new cluster, or with `rejoins` prepare the node to join such a cluster.

    Return the exit code: 0, or 1 if the user declines.
    """
    given = {name: value for name, value in options.items() if value is not None}
    if rejoins and given:
        raise ConfigError(
            "--rejoin takes no --voters, --id, --cluster or --consensus: the node reads them from its configuration"
        )
    if rejoins:
        kept = rejoin(data, lambda: _agrees_to(REJOIN, yes))
    else:
        kept = recover(data, lambda summary: _agrees_to(describe(summary), yes), **given)
    print(f"Done: start the node. The old data is kept in {kept}." if kept else "Nothing was changed.")
    return 0 if kept else 1
