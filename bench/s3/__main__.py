"""Measures S3 access to files against WebHDFS and SeaweedFS. bench/README.md has the method."""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from bench.s3 import large_objects, listing, rates
from bench.s3.systems import running_loggos, running_seaweedfs
from loggos import __version__
from loggos.bench import host_probe, report, workspace
from loggos.bench.against_releases import LAST_RELEASE, unpack
from loggos.bench.clusters import ClusterError
from loggos.host import loop


def _plain(home: Path, options: workspace.SuiteOptions) -> report.Table:
    with running_loggos(home / "loggos") as loggos, ExitStack() as stack:
        peers = [stack.enter_context(running_seaweedfs(home / "seaweedfs"))] if options.has_peers else []
        return rates.measure("Without TLS", [loggos.webhdfs, loggos.s3, *peers], options)


def _tls(home: Path, options: workspace.SuiteOptions) -> report.Table:
    with running_loggos(home / "loggos", secure=True) as loggos:
        return rates.measure("With TLS and an access key", [loggos.webhdfs, loggos.s3], options)


def _released(home: Path, options: workspace.SuiteOptions) -> report.Table:
    source = unpack(LAST_RELEASE, home / "source")
    with running_loggos(home / "ours", secure=True) as ours, running_loggos(home / "old", secure=True, source=source) as old:
        return rates.compare(ours.s3, replace(old.s3, label=LAST_RELEASE), options)


SECTIONS: Final = {
    "plain": _plain,
    "tls": _tls,
    "released": _released,
    "memory": large_objects.memory,
    "listing": listing.measure,
    "kafka": large_objects.kafka,
}


def main() -> int:
    """Run the command, and return its exit code."""
    formatter = argparse.ArgumentDefaultsHelpFormatter
    parser = argparse.ArgumentParser(prog="python -m bench.s3", description=__doc__, formatter_class=formatter)
    parser.add_argument("--only", nargs="+", choices=SECTIONS, default=list(SECTIONS), help="the sections to run")
    parser.add_argument("--peer", choices=("seaweedfs", "none"), default="seaweedfs", help="for the section `plain`")
    parser.add_argument("--share", type=float, default=1, help="multiplies the amounts of data")
    parser.add_argument("--repeats", type=int, default=3, help="measured rounds")
    parser.add_argument("--data", type=Path, help="where the servers store their data")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    has_peer = given.peer != "none" and "plain" in given.only
    if given.repeats < 1 or not 0.01 <= given.share <= 1:
        parser.error("--repeats must be at least 1, and --share from 0.01 to 1")
    if has_peer and not shutil.which("weed"):
        parser.error("SeaweedFS's `weed` is not on the PATH: install it, or use --peer none")
    options = workspace.SuiteOptions(has_peer, None, given.share, given.repeats, given.data, partial(print, file=sys.stderr))
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    loop.tune_malloc()
    result = report.BenchReport("S3: three nodes, three replicas")
    with workspace.directory(given.data, result) as home:
        result.facts["systems"] = f"Loggos {__version__}: synced before it is acknowledged"
        if has_peer:
            version = host_probe.first_line("weed", "version")
            result.facts["systems"] += f"; SeaweedFS {version}: three replicas of data, one of metadata, not synced"
        result.facts["method"] = f"medians of {given.repeats} alternating rounds, and their range; WebHDFS in one step"
        for name in given.only:
            try:
                result.tables.append(SECTIONS[name](home.absolute(), options))
            except (ClusterError, OSError, EOFError) as error:
                result.problems.append(f"{name}: {error!r}")
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
