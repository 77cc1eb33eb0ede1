"""Measures how long three bare Debian machines take to become the production tutorial's site. It needs Linux, root and Pebble."""

from __future__ import annotations

import argparse
import signal
import sys
import time
from contextlib import ExitStack, redirect_stdout
from pathlib import Path
from typing import Final

from tests.docs.procedures.tutorial import Tutorial
from tests.guest.bare.container import Container
from tests.guest.bare.site import open_site

from loggos.bench import report, workspace

COLUMNS: Final = ("`loggos setup`", "then, until a visitor has signed in")


def measure(folder: Path) -> tuple[str, str]:
    """Follow the tutorial on three containers, and return how long its two parts took."""
    folder.mkdir()
    with open_site(folder, Container) as site, ExitStack() as stack:
        tutorial = Tutorial(site, stack)
        tutorial.nodes = tutorial.rent(1, 2, 3)
        began_s = time.monotonic()
        tutorial.set_up_machines()
        set_up_s = time.monotonic()
        tutorial.deploy()
        return f"{set_up_s - began_s:.0f} s", f"{time.monotonic() - set_up_s:.0f} s"


def main() -> int:
    """Measure the tutorial once."""
    parser = argparse.ArgumentParser(prog="python -m bench.ssh_setup", description=__doc__)
    parser.add_argument("--data", type=Path, help="where the machines store their data")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the machines are stopped
    result = report.BenchReport("Setup: three bare Debian machines")
    with workspace.directory(given.data, result) as home, redirect_stdout(sys.stderr):
        rows = [measure(home / "site")]
    result.facts["method"] = (
        "Debian 13 with only systemd and sshd, in containers; "
        "the three machines share the host's cores, and take their packages from local folders; one run"
    )
    result.tables.append(report.Table("From bare machines to the production tutorial's site", COLUMNS, rows))
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
